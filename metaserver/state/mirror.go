package state

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/placement"
)

// sourceRecord is the stored form of a meta.DriveSource. Detached, Service and Copying have other records, which
// the whole family shares, and which outlive the mirror as its blocks do.
type sourceRecord meta.DriveSource

// Wire codes the fields that belong to one drive.
func (x *sourceRecord) Wire(c *wire.Coder) {
	c.String(&x.Location)
	wire.Uint(c, &x.Role)
	wire.Uint(c, &x.Mirror)
	c.Bool(&x.Versioned)
	c.I64(&x.Listed)
	c.U64(&x.Run)
}

func keySources() []byte  { return append(prefix(spaceCounter), "source"...) }
func keyDetaches() []byte { return append(prefix(spaceCounter), "detached"...) }

func keySource(d meta.DriveID) []byte { return binary.BigEndian.AppendUint64(keySources(), uint64(d)) }

func keyDetached(mirror meta.DriveID) []byte {
	return binary.BigEndian.AppendUint64(keyDetaches(), uint64(mirror))
}

// SourceOf returns the bucket behind a drive, or the zero value.
func SourceOf(v kv.View, drive meta.DriveID) (source meta.DriveSource, err error) {
	if ok, err := load(v, keySource(drive), (*sourceRecord)(&source)); err != nil || !ok {
		return source, err
	}
	_, source.Detached, err = v.Get(keyDetached(source.Mirror))
	shared, sharedErr := loadService(v, source.Mirror)
	source.Service, source.Copying = shared.Service, shared.Copying && !source.Detached
	return source, cmp.Or(err, sharedErr)
}

// DetachedMirrors returns the mirrors whose blocks are to be copied into the cluster.
func DetachedMirrors(v kv.View) (map[meta.DriveID]bool, error) {
	mirrors := map[meta.DriveID]bool{}
	err := scanRecords(v, keyServices(), func(r *serviceRecord) bool {
		if r.Copying {
			mirrors[r.Mirror] = true
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	return mirrors, scanRecords(v, keyDetaches(), func(mirror *counter) bool {
		mirrors[meta.DriveID(mirror.n)] = true
		return true
	})
}

// ImportedBuckets returns one location for each bucket and service that has a drive which is not detached.
func ImportedBuckets(v kv.View) (buckets []meta.ImportedBucket, _ error) {
	locations := map[meta.DriveID]string{}
	err := scanRecords(v, keySources(), func(source *sourceRecord) bool {
		locations[source.Mirror] = source.Location
		return true
	})
	seen := map[meta.ImportedBucket]bool{}
	for _, mirror := range slices.Sorted(maps.Keys(locations)) {
		_, detached, detachedErr := v.Get(keyDetached(mirror))
		service, serviceErr := ServiceOf(v, mirror)
		err = cmp.Or(err, detachedErr, serviceErr)
		name, _, _ := strings.Cut(strings.TrimPrefix(locations[mirror], "s3://"), "/")
		if key := (meta.ImportedBucket{Location: name, Service: service}); !detached && !seen[key] {
			seen[key], buckets = true, append(buckets, meta.ImportedBucket{Location: locations[mirror], Service: service})
		}
	}
	return buckets, err
}

// activeRole returns a drive's role, or 0 if the drive has no bucket or was detached from it.
func activeRole(source meta.DriveSource) meta.SourceRole {
	if source.Detached {
		return 0
	}
	return source.Role
}

func isBeingFilled(source meta.DriveSource) bool {
	return activeRole(source) == meta.SourceImporting || activeRole(source) == meta.SourceStaging
}

func errBeingFilled(d *DriveState, source meta.DriveSource) error {
	return errs.E("", errs.Busy, fmt.Sprintf("the import of %s into drive %q has not finished", source.Location, d.Name), nil).
		WithHint("wait for it, or if it was interrupted, run the same command again")
}

func errTakenOver(source meta.DriveSource) error {
	return errs.E("", errs.Busy, "another import or refresh of "+source.Location+" has taken over", nil).WithHint("wait for that command")
}

// checkMirrorSession refuses a session that could change a mirror, or see an incomplete one.
func checkMirrorSession(v kv.View, d *DriveState, mode meta.MountMode) error {
	source, err := SourceOf(v, d.ID)
	switch {
	case err != nil:
		return err
	case isBeingFilled(source):
		return errBeingFilled(d, source)
	case activeRole(source) == meta.SourceMirror && mode != meta.ReadOnly:
		return errs.E("", errs.ReadOnly, fmt.Sprintf("drive %q mirrors %s, and cannot be changed", d.Name, source.Location), nil).
			WithHint("use it read-only, or make a copy with `agentdrive drive fork`")
	}
	return nil
}

// CheckMirrorMerge refuses a merge, rollback or undo that would make a mirror differ from its bucket.
func CheckMirrorMerge(v kv.View, target *DriveState, from meta.DriveID) error {
	source, targetErr := SourceOf(v, target.ID)
	fork, err := SourceOf(v, from)
	switch err = cmp.Or(targetErr, err); {
	case err != nil:
		return err
	case isBeingFilled(source):
		return errBeingFilled(target, source)
	case activeRole(source) == meta.SourceMirror && fork.Role != meta.SourceStaging:
		return errs.E("", errs.ReadOnly, fmt.Sprintf("drive %q mirrors %s, and only a refresh changes it", target.Name, source.Location), nil).
			WithHint("upload a fork's changes with `agentdrive drive push FORK`, and then run `agentdrive drive refresh " + target.Name + "`")
	case activeRole(source) == meta.SourceMirror && fork.Run != 0:
		return errTakenOver(source)
	}
	return nil
}

// checkMirrorFork refuses a fork of an incomplete mirror. After errs.Busy, the leader would keep the fork's name and create the fork later.
func checkMirrorFork(v kv.View, parent *DriveState) error {
	source, err := SourceOf(v, parent.ID)
	if err == nil && isBeingFilled(source) {
		err = errs.E("", errs.Unsupported, "", errBeingFilled(parent, source))
	}
	return err
}

// checkMirrorMove refuses to move a drive whose blocks are in a user's bucket.
func checkMirrorMove(v kv.View, drive meta.DriveID) error {
	source, err := SourceOf(v, drive)
	if err == nil && activeRole(source) != 0 {
		err = errs.E("", errs.Unsupported, fmt.Sprintf("the drive reads its data from %s, and cannot move", source.Location), nil).
			WithHint("copy the data in with `agentdrive drive detach` first")
	}
	return err
}

func copySource(tx kv.Tx, parent, fork meta.DriveID) error {
	source, err := SourceOf(tx, parent)
	if err == nil && source.Role != 0 {
		source.Role = meta.SourceFork
		store(tx, keySource(fork), (*sourceRecord)(&source))
	}
	return err
}

// sourcedDrive reads a drive and its source. It fails if the drive has no bucket behind it any more.
func sourcedDrive(v kv.View, id meta.DriveID) (DriveState, meta.DriveSource, error) {
	d, driveErr := LiveDrive(v, id)
	source, err := SourceOf(v, id)
	if err = cmp.Or(driveErr, err); err == nil && activeRole(source) == 0 {
		err = errs.E("", errs.Invalid, fmt.Sprintf("drive %q has no bucket behind it", d.Name), nil).
			WithHint("name a drive that `agentdrive drive import` has made")
	}
	return d, source, err
}

// BeginImport makes an empty drive meta.SourceImporting, or a fork of a mirror meta.SourceStaging.
// If the drive already has such a role, Run takes it over. Idempotent.
type BeginImport struct {
	Drive    meta.DriveID
	Location string
	Run      uint64
}

// Wire codes the fields in order.
func (x *BeginImport) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.String(&x.Location)
	c.U64(&x.Run)
}

func (x *BeginImport) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, driveErr := LiveDrive(tx, x.Drive)
	source, sourceErr := SourceOf(tx, x.Drive)
	sessions, err := sessionsOf(tx, x.Drive)
	if err := cmp.Or(driveErr, sourceErr, err); err != nil {
		return nil, err
	}
	if err := CheckNotMerging(tx, x.Drive); err != nil {
		return nil, err
	}
	if !isBeingFilled(source) || source.Location != x.Location {
		if source, err = x.newSource(tx, &d, source); err != nil {
			return nil, err
		}
	}
	if len(sessions) > 0 {
		return nil, errs.E("", errs.Busy, fmt.Sprintf("drive %q is mounted", d.Name), nil).WithHint("unmount it, or import into a new drive")
	}
	if source.Role == meta.SourceStaging { // the mirror's quota may have changed since an earlier run
		mirror, err := LiveDrive(tx, source.Mirror)
		if err != nil {
			return nil, err
		}
		d.MaxBytes, d.MaxFiles = mirror.MaxBytes, mirror.MaxFiles
		store(tx, keyDrive(d.ID), &d)
	}
	source.Run = x.Run
	store(tx, keySource(d.ID), (*sourceRecord)(&source))
	return nil, nil
}

func (x *BeginImport) newSource(v kv.View, d *DriveState, old meta.DriveSource) (meta.DriveSource, error) {
	exists := func(problem string) error {
		return errs.E("", errs.Exist, fmt.Sprintf("drive %q %s", d.Name, problem), nil).WithHint("import into a new drive")
	}
	if activeRole(old) == meta.SourceFork && old.Location == x.Location {
		_, parent, err := ForkMerge(v, d.ID)
		if err != nil || parent.ID == old.Mirror {
			old.Role = meta.SourceStaging
			return old, err
		}
	}
	if old.Role != 0 {
		return old, exists("has been imported from " + old.Location)
	}
	_, files, statsErr := d.Space().Stats(v)
	family, err := familyOfDrive(v, d.ID)
	switch err = cmp.Or(statsErr, err); {
	case err != nil:
	case files > 1:
		err = exists("has files")
	case len(family) > 1:
		err = exists("is a fork, or has forks")
	}
	return meta.DriveSource{Location: x.Location, Role: meta.SourceImporting, Mirror: d.ID}, err
}

// FinishImport makes a drive that is being imported a mirror, allows the merge of a staging fork, or records a mirror's refresh.
type FinishImport struct {
	Drive     meta.DriveID
	Versioned bool
	Run       uint64
}

// Wire codes the fields in order.
func (x *FinishImport) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.Bool(&x.Versioned)
	c.U64(&x.Run)
}

func (x *FinishImport) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, source, err := sourcedDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	switch {
	case source.Run != 0 && source.Run != x.Run:
		return nil, errTakenOver(source)
	case source.Role == meta.SourceFork:
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("drive %q is a fork, and not the mirror of %s", d.Name, source.Location), nil)
	case source.Role != meta.SourceStaging:
		source.Role, source.Versioned, source.Listed = meta.SourceMirror, x.Versioned, st.Now
	}
	source.Run = 0
	store(tx, keySource(d.ID), (*sourceRecord)(&source))
	return nil, nil
}

// Detach ends a family's dependence on its bucket. The rebalancer then gives the blocks copies. Idempotent.
type Detach struct{ Drive meta.DriveID }

// Wire codes the drive.
func (x *Detach) Wire(c *wire.Coder) { wire.Uint(c, &x.Drive) }

func (x *Detach) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	if source, err := SourceOf(tx, x.Drive); err != nil || source.Detached {
		return nil, err
	}
	d, source, err := sourcedDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	if isBeingFilled(source) {
		return nil, errBeingFilled(&d, source)
	}
	storeCounter(tx, keyDetached(source.Mirror), uint64(source.Mirror))
	return nil, nil
}

// PutObjects is tree.Space.EditObjects, for a drive that BeginImport has prepared.
type PutObjects struct {
	Drive meta.DriveID
	Run   uint64
	Edits []tree.ObjectEdit

	// From these, all replicas give the new blocks the same ids and places.
	Seed  chunk.BlockID // random
	Epoch uint64        // the newest placement epoch, whose members relay the reads
	PGs   uint32
}

// Wire codes the fields in order.
func (x *PutObjects) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.U64(&x.Run)
	wire.List(c, &x.Edits, func(c *wire.Coder, e *tree.ObjectEdit) { e.Wire(c) })
	x.Seed.Wire(c)
	c.U64(&x.Epoch)
	c.U32(&x.PGs)
	if c.Decoding() && c.Err() == nil && len(x.Edits) > 0 && x.PGs == 0 {
		c.Fail("no placement groups")
	}
}

func (x *PutObjects) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, source, err := sourcedDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	}
	if !isBeingFilled(source) {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("no import into drive %q is in progress", d.Name), nil)
	}
	if source.Run != x.Run {
		return nil, errTakenOver(source)
	}
	var blocks uint64
	nextBlock := func() meta.BlockRef {
		blocks++
		sum := sha256.Sum256(binary.BigEndian.AppendUint64(x.Seed[:], blocks))
		id := chunk.BlockID(sum[:len(x.Seed)]).ForGroup(m.Group)
		return meta.BlockRef{ID: id, PG: placement.Group(id, x.PGs), Epoch: x.Epoch}
	}
	return nil, d.withHead(tx, st, func(in tree.Space) error {
		in.Version = m.version
		return in.EditObjects(tx, st, m.Group, x.Edits, d.available(Reserved{}), nextBlock)
	})
}

// FileFinder returns a function that finds the paths of a call, and the spaces that have them. The attributes of a missing path are zero.
func FileFinder(v kv.View, q *meta.StatObjectsCall) (func(path string) (tree.Space, meta.Attr, error), error) {
	space, err := spaceOf(v, meta.Version{Drive: q.Drive, Snapshot: q.Snapshot})
	var merge tree.Merge
	if err == nil && q.MergeBase {
		merge, _, err = ForkMerge(v, q.Drive)
	}
	return func(path string) (in tree.Space, attr meta.Attr, err error) {
		in = space
		if q.MergeBase {
			in, attr, err = merge.BaseFile(v, path)
		} else {
			attr, err = space.ResolvePath(v, path)
		}
		if errs.Is(err, errs.NotExist) || errs.Is(err, errs.NotDir) {
			return in, meta.Attr{}, nil
		}
		return in, attr, err
	}, err
}

// ImportedFile returns the oldest drive that has a block of a user's object at the path where it was
// imported. It returns nil if all drives have moved, replaced or deleted that file.
func ImportedFile(v kv.View, block *chunk.Source) (*meta.VanishedFile, error) {
	drives, err := GroupDrives(v)
	if err != nil {
		return nil, err
	}
	for _, d := range drives {
		source, err := SourceOf(v, d.ID)
		if err != nil {
			return nil, err
		} else if source.Mirror != meta.DriveID(block.Mirror) || source.Role == meta.SourceStaging {
			continue
		}
		attr, err := d.Space().ResolvePath(v, block.Name)
		if errs.Is(err, errs.NotExist) || errs.Is(err, errs.NotDir) {
			continue
		} else if err != nil {
			return nil, err
		}
		if has, err := d.Space().SourceAt(v, attr.Ino, block.Offset); err != nil {
			return nil, err
		} else if has != nil && *has == *block {
			return &meta.VanishedFile{Drive: d.Name, Mirror: activeRole(source) == meta.SourceMirror, Path: block.Name, Object: block.URL()}, nil
		}
	}
	return nil, nil
}

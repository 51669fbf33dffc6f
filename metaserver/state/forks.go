package state

import (
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// CreateFork is CreateDrive for a fork; group 0. It is also the stored record, so that an
// interrupted creation is not completed as an empty drive. From meta.GateCreateRequests on,
// it also creates an empty drive that has a Request; From is then zero.
type CreateFork struct {
	Name    string
	Group   uint32 // of From
	From    meta.Version
	Request uint64 // if not 0, the same operation again is no error
}

// Wire codes the fields in order.
func (x *CreateFork) Wire(c *wire.Coder) {
	c.String(&x.Name)
	c.U32(&x.Group)
	wireVersion(c, &x.From)
	c.U64(&x.Request)
}

func wireVersion(c *wire.Coder, v *meta.Version) {
	wire.Uint(c, &v.Drive)
	c.String(&v.Snapshot)
}

// unflushed returns the drive whose mounts may hold changes of a version, or 0 for a snapshot.
func unflushed(v meta.Version) meta.DriveID {
	if v.Snapshot != "" {
		return 0
	}
	return v.Drive
}

func keyOrigin(name string) []byte { return append(prefix(spaceOrigin), name...) }

// OriginOf reads how a drive was forked. Its From is zero for any other drive.
func OriginOf(v kv.View, name string) (origin CreateFork, err error) {
	_, err = load(v, keyOrigin(name), &origin)
	return origin, err
}

func (x *CreateFork) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	earlier, err := OriginOf(tx, x.Name)
	isFork := x.From.Drive != 0
	if !isFork {
		earlier.Group = x.Group // each attempt chooses the group anew
	}
	if err != nil || earlier == *x && x.Request != 0 {
		return nil, err
	}
	_, err = (&CreateDrive{Name: x.Name, Group: x.Group}).apply(m, tx, st)
	if isFork && errs.Is(err, errs.Exist) {
		return nil, errs.E("", errs.Exist, fmt.Sprintf("drive %q exists", x.Name), nil).WithHint("choose another name for the fork")
	}
	if err == nil {
		store(tx, keyOrigin(x.Name), x)
	}
	return nil, err
}

// InitFork is InitDrive for a fork, or for the Reader of a snapshot. If From is not a
// snapshot, the leader first has its mounts flush.
type InitFork struct {
	Drive meta.DriveID
	Name  string
	From  meta.Version
}

// Wire codes the fields in order.
func (x *InitFork) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.String(&x.Name)
	wireVersion(c, &x.From)
}

func (x *InitFork) barriers() (flush, recall meta.DriveID) { return unflushed(x.From), 0 }

func (x *InitFork) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if _, err := LoadDrive(tx, x.Drive); !errs.Is(err, errs.NotExist) {
		return nil, err
	}
	parent, parentErr := LiveDrive(tx, x.From.Drive)
	last, err := loadCounter(tx, keyLastLayer())
	if err := cmp.Or(parentErr, err, x.check(tx, &parent, m.version), checkMirrorFork(tx, &parent)); err != nil {
		return nil, err
	}
	base, err := retain(tx, x.From)
	if err != nil {
		return nil, err
	}
	d := DriveState{ID: x.Drive, Name: x.Name, Layer: meta.LayerID(last + 1)}
	if !d.ID.IsSnapshot() {
		d.MaxBytes, d.MaxFiles = parent.MaxBytes, parent.MaxFiles
	}
	storeCounter(tx, keyLastLayer(), last+1)
	store(tx, keyDrive(d.ID), &d)
	m.drives.NoteDrive(d.Layer, d.ID)
	origin := layers.Origin{Drive: d.ID, Name: d.Name, Snapshot: x.From.Snapshot, Forked: st.Now}
	return nil, cmp.Or(inheritRecords(tx, parent.ID, d.ID), layers.Fork(tx, base, d.Layer, origin), d.Space().InitFork(tx, st))
}

func (x *InitFork) check(v kv.View, parent *DriveState, version meta.ClusterVersion) error {
	if x.Drive.IsSnapshot() {
		_, s, err := FindSnapshot(v, parent.ID, x.From.Snapshot)
		if err == nil && s.Reader != x.Drive {
			err = errs.E("", errs.NotExist, fmt.Sprintf("snapshot %s was deleted", x.Name), nil)
		}
		return err
	}
	l, err := layers.Find(v, parent.Layer)
	if err == nil && l != nil && int(l.Depth) >= meta.ForkDepthLimit(version) {
		hint := "merge it into its parent and fork that, or copy its files to a new drive"
		if version < meta.GateDeepForks {
			hint = "upgrade all metadata servers, or " + hint
		}
		err = errs.E("", errs.TooBig, fmt.Sprintf("drive %q is %d forks deep, which is the limit", parent.Name, l.Depth), nil).WithHint(hint)
	}
	return err
}

// retain returns a new reference to a version.
func retain(tx kv.Tx, version meta.Version) (layers.Point, error) {
	if version.Snapshot == "" {
		d, err := LiveDrive(tx, version.Drive)
		if err != nil {
			return layers.Point{}, err
		}
		return d.pin(tx)
	}
	_, s, err := FindSnapshot(tx, version.Drive, version.Snapshot)
	if err != nil {
		return s.At, err
	}
	return s.At, layers.Retain(tx, s.At)
}

// Prune frees records of a deleted drive that none of its forks reads: see layers.Prune.
type Prune struct {
	Layer meta.LayerID
	Keys  [][]byte
}

// Wire codes the fields in order.
func (x *Prune) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Layer)
	wire.List(c, &x.Keys, (*wire.Coder).Bytes)
}

func (x *Prune) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if err := checkNoMergeInFamily(tx, x.Layer); err != nil {
		return nil, err
	}
	return nil, tree.PruneLayer(tx, st, x.Keys)
}

// FlushDrive changes nothing. The leader proposes it after all mounts of the drive have flushed.
type FlushDrive struct{ Drive meta.DriveID }

// Wire codes the drive.
func (x *FlushDrive) Wire(c *wire.Coder) { wire.Uint(c, &x.Drive) }

func (x *FlushDrive) barriers() (flush, recall meta.DriveID) { return x.Drive, 0 }

func (*FlushDrive) apply(*Machine, kv.Tx, tree.Stamp) (meta.Result, error) { return nil, nil }

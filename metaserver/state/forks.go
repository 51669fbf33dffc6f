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

// familyOp is an operation on snapshots, forks, merges or what a fork inherits. It needs meta.ClusterV3.
// Result: *meta.EmptyResult.
type familyOp interface {
	Internal
	apply(m *Machine, tx kv.Tx, st tree.Stamp) error
}

// newFamilyOp also makes the other operations of meta.ClusterV3 that newInternal does not list.
func newFamilyOp(kind uint8) Internal {
	switch kind {
	case kindCreateSnapshot:
		return new(CreateSnapshot)
	case kindDeleteSnapshot:
		return new(DeleteSnapshot)
	case kindSetSchedule:
		return new(SetSchedule)
	case kindSetPacking:
		return new(SetPacking)
	case kindSetLimits:
		return new(SetLimits)
	case kindSetDirQuota:
		return new(SetDirQuota)
	case kindCompleteDirQuota:
		return new(CompleteDirQuota)
	case kindReserveCredit:
		return new(ReserveCredit)
	case kindPruneEpochs:
		return new(PruneEpochs)
	case kindSkipDriveIDs:
		return new(SkipDriveIDs)
	case kindRecovered:
		return new(Recovered)
	case kindRevokeAll:
		return new(RevokeAll)
	case kindCarryTokens:
		return new(CarryTokens)
	case kindRelistDrive:
		return new(RelistDrive)
	case kindRevokeSerials:
		return new(RevokeSerials)
	case kindRetireBearers:
		return new(RetireBearers)
	case kindCreateFork:
		return new(CreateFork)
	case kindInitFork:
		return new(InitFork)
	case kindPrune:
		return new(Prune)
	case kindDropStubs:
		return new(DropStubs)
	case kindFlushDrive:
		return new(FlushDrive)
	case kindBeginMerge:
		return new(BeginMerge)
	case kindStagePatch:
		return new(StagePatch)
	case kindAdvanceMerge:
		return new(AdvanceMerge)
	}
	return nil
}

// CreateFork is CreateDrive for a fork; group 0. It is also the stored record, so that an
// interrupted creation is not completed as an empty drive.
type CreateFork struct {
	Name    string
	Group   uint32 // of From
	From    meta.Version
	Request uint64 // if not 0, the same operation again is no error
}

func (*CreateFork) internalKind() uint8 { return kindCreateFork }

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

func keyOrigin(name string) []byte { return append(prefix(spaceOrigin), name...) }

// OriginOf reads how a drive was forked. It is zero for any other drive.
func OriginOf(v kv.View, name string) (origin CreateFork, err error) {
	_, err = load(v, keyOrigin(name), &origin)
	return origin, err
}

func (x *CreateFork) apply(m *Machine, tx kv.Tx, st tree.Stamp) error {
	earlier, err := OriginOf(tx, x.Name)
	if err != nil || earlier == *x && x.Request != 0 {
		return err
	}
	_, err = m.createDrive(tx, st.Now, &CreateDrive{Name: x.Name, Group: x.Group})
	if errs.Is(err, errs.Exist) {
		return errs.E("", errs.Exist, fmt.Sprintf("drive %q exists", x.Name), nil).WithHint("choose another name for the fork")
	}
	if err == nil {
		store(tx, keyOrigin(x.Name), x)
	}
	return err
}

// InitFork is InitDrive for a fork, or for the Reader of a snapshot. If From is not a
// snapshot, the leader first has its mounts flush.
type InitFork struct {
	Drive meta.DriveID
	Name  string
	From  meta.Version
}

func (*InitFork) internalKind() uint8 { return kindInitFork }

// Wire codes the fields in order.
func (x *InitFork) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.String(&x.Name)
	wireVersion(c, &x.From)
}

func (x *InitFork) apply(_ *Machine, tx kv.Tx, st tree.Stamp) error {
	if _, err := LoadDrive(tx, x.Drive); !errs.Is(err, errs.NotExist) {
		return err
	}
	parent, parentErr := LiveDrive(tx, x.From.Drive)
	last, err := loadCounter(tx, keyLastLayer())
	if err := cmp.Or(parentErr, err, x.check(tx, &parent)); err != nil {
		return err
	}
	base, err := retain(tx, x.From)
	if err != nil {
		return err
	}
	d := DriveState{ID: x.Drive, Name: x.Name, Layer: meta.LayerID(last + 1)}
	if !d.ID.IsSnapshot() {
		d.MaxBytes, d.MaxFiles = parent.MaxBytes, parent.MaxFiles
		err = cmp.Or(copyTiers(tx, parent.ID, d.ID), copyPacking(tx, parent.ID, d.ID))
	}
	storeCounter(tx, keyLastLayer(), last+1)
	store(tx, keyDrive(d.ID), &d)
	origin := layers.Origin{Drive: d.ID, Name: d.Name, Snapshot: x.From.Snapshot, Forked: st.Now}
	return cmp.Or(err, copyLimits(tx, parent.ID, d.ID), layers.Fork(tx, base, d.Layer, origin), d.Space().InitFork(tx, st))
}

func (x *InitFork) check(v kv.View, parent *DriveState) error {
	if x.Drive.IsSnapshot() {
		_, s, err := FindSnapshot(v, parent.ID, x.From.Snapshot)
		if err == nil && s.Reader != x.Drive {
			err = errs.E("", errs.NotExist, fmt.Sprintf("snapshot %s was deleted", x.Name), nil)
		}
		return err
	}
	l, err := layers.Find(v, parent.Layer)
	if err == nil && l != nil && l.Depth >= meta.MaxForkDepth {
		err = errs.E("", errs.TooBig, fmt.Sprintf("drive %q is %d forks deep, which is the limit", parent.Name, l.Depth), nil).
			WithHint("merge it into its parent and fork that, or copy its files to a new drive")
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

func (*Prune) internalKind() uint8 { return kindPrune }

// Wire codes the fields in order.
func (x *Prune) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Layer)
	wire.List(c, &x.Keys, (*wire.Coder).Bytes)
}

func (x *Prune) apply(_ *Machine, tx kv.Tx, st tree.Stamp) error {
	if err := checkNoMergeInFamily(tx, x.Layer); err != nil {
		return err
	}
	return tree.PruneLayer(tx, st, x.Keys)
}

// FlushDrive changes nothing. The leader proposes it after all mounts of the drive have flushed.
type FlushDrive struct{ Drive meta.DriveID }

func (*FlushDrive) internalKind() uint8 { return kindFlushDrive }

// Wire codes the drive.
func (x *FlushDrive) Wire(c *wire.Coder) { wire.Uint(c, &x.Drive) }

func (*FlushDrive) apply(*Machine, kv.Tx, tree.Stamp) error { return nil }

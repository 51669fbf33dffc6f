package state

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Import writes pairs from a backup into a group that has never been used. Keys must ascend over
// the whole restore: those already passed are skipped, so a repeated or resumed import changes
// nothing twice.
type Import struct {
	Backup string
	Pairs  []Pair
	Done   bool
}

// Pair is a key and its value in a group's store.
type Pair struct{ Key, Value []byte }

// Wire codes the fields in order.
func (x *Import) Wire(c *wire.Coder) {
	c.String(&x.Backup)
	wirePairs(c, &x.Pairs)
	c.Bool(&x.Done)
}

func wirePairs(c *wire.Coder, pairs *[]Pair) {
	wire.List(c, pairs, func(c *wire.Coder, p *Pair) {
		c.Bytes(&p.Key)
		c.Bytes(&p.Value)
	})
}

// RestoreProgress says how far a backup has been imported into a group.
type RestoreProgress struct {
	Backup  string // "" if there was no restore
	LastKey []byte
	Done    bool
}

// Wire codes the fields in order.
func (x *RestoreProgress) Wire(c *wire.Coder) {
	c.String(&x.Backup)
	c.Bytes(&x.LastKey)
	c.Bool(&x.Done)
}

func keyRestore() []byte { return append(prefix(spaceCounter), "restore"...) }

// ReadRestoreProgress reads the progress of the group's restore.
func ReadRestoreProgress(v kv.View) (p RestoreProgress, err error) {
	_, err = load(v, keyRestore(), &p)
	return p, err
}

// CheckNotRestoring returns errs.Busy while a restore of the group is incomplete.
func CheckNotRestoring(v kv.View) error {
	p, err := ReadRestoreProgress(v)
	if err != nil || p.Backup == "" || p.Done {
		return err
	}
	return errs.E("", errs.Busy, "the restore of backup "+p.Backup+" is incomplete", nil).
		WithHint("wait for it, or run `agentdrive restore` again to resume it")
}

func (x *Import) apply(m *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	const hint = "restore into a new cluster, started with `agentdrive up --no-controlplane --data NEW`"
	if m.version < meta.GateRestore || x.Backup == "" {
		return nil, errs.E("", errs.Invalid, "an import needs cluster version 2 and the ID of a backup", nil)
	}
	p, err := ReadRestoreProgress(tx)
	if err != nil {
		return nil, err
	}
	if p.Backup == "" {
		for _, key := range [][]byte{keyLastDrive(), keyLastLayer(), keyRecordRevision()} {
			if n, err := loadCounter(tx, key); err != nil {
				return nil, err
			} else if n > 0 {
				return nil, errs.E("", errs.NotEmpty, "the cluster has already held drives or API records", nil).WithHint(hint)
			}
		}
	} else if p.Backup != x.Backup {
		return nil, errs.E("", errs.NotEmpty, fmt.Sprintf("the cluster holds backup %s", p.Backup), nil).WithHint(hint)
	}
	if p.Done {
		return nil, nil
	}
	for _, pair := range x.Pairs {
		if bytes.Compare(pair.Key, p.LastKey) > 0 && Restorable(m.Group, pair.Key) {
			tx.Set(pair.Key, pair.Value)
			p.LastKey = pair.Key
		}
	}
	p.Backup, p.Done = x.Backup, x.Done
	store(tx, keyRestore(), &p)
	return nil, nil
}

// Restorable reports whether a key holds users' data, which a restore copies.
// The other keys describe the old cluster's servers, sessions and pending work.
func Restorable(group uint32, key []byte) bool {
	prefixes := [][]byte{keyLastLayer(), keyLastSnapshot(), keyGivenUp()}
	if group == 0 {
		prefixes = [][]byte{
			prefix(spaceDriveName), prefix(spaceOrigin), prefix(spaceRecord), prefix(spaceRecordChange),
			keyLastDrive(), keyRecordRevision(), keyRecordForgot(),
		}
	} else if k := driveKeyOf(key); tree.Restorable(key) || k != nil && k.restores == restored {
		return true
	}
	return slices.ContainsFunc(prefixes, func(p []byte) bool { return bytes.HasPrefix(key, p) })
}

// Quiesce takes one bounded step towards a drive group without merges, sessions,
// orphans, queued deletions or drives that are not named. It works on a private
// copy of the state; repeat it until it is done.
func Quiesce(tx kv.Tx, st tree.Stamp, named map[meta.DriveID]bool) (done bool, err error) {
	const budget = 1024
	version, err := ClusterVersion(tx)
	sessions, sessionsErr := Sessions(tx)
	drives, drivesErr := GroupDrives(tx)
	merges, mergesErr := Merges(tx)
	if err := cmp.Or(err, sessionsErr, drivesErr, mergesErr); err != nil {
		return false, err
	}
	m := &Machine{version: version}
	if len(merges) > 0 {
		_, err := (&AdvanceMerge{merges[0].Drive, merges[0].ID}).apply(m, tx, st)
		if errs.Is(err, errs.Again) {
			return false, nil
		}
		return false, err
	}
	for _, s := range sessions {
		if err := m.closeSession(tx, st, s.ID); err != nil {
			return false, err
		}
	}
	// The pins of unfinished uploads are not restored, so nothing would ever delete those files.
	if ended, err := endRetentions(tx, st, math.MaxInt64); err != nil || ended > 0 {
		return false, err
	}
	for _, d := range drives {
		if d.Dropped {
			continue
		}
		if !named[d.ID] && !d.ID.IsSnapshot() {
			_, err := (&DropDrive{Drive: d.ID}).apply(m, tx, st)
			return false, err
		}
		orphans, err := d.Space().Unresolved(tx, tree.Orphan{}, budget)
		for _, o := range orphans {
			err = cmp.Or(err, d.Space().ResolveOrphan(tx, st, o.Ino, nil))
		}
		if err != nil || len(orphans) > 0 {
			return false, err
		}
	}
	result, err := (&Reclaim{Budget: budget}).apply(m, tx, st)
	return err == nil && result.(*meta.BytesResult).Data[0] == 1, err
}

// BlockPending reports whether a block that has no record may still get one, or
// will be deleted by the sweep of its session, or may have one in another group. Once false, it
// stays false while its drive is in this group.
func BlockPending(v kv.View, b chunk.Info) (bool, error) {
	session := meta.SessionID(b.Owner.Session)
	_, open, openErr := v.Get(keySession(session))
	_, closed, closedErr := v.Get(keyClosed(session))
	reservation, reservationErr := tree.Reserved(v)
	restore, restoreErr := ReadRestoreProgress(v)
	away, awayErr := isAway(v, meta.DriveID(b.Owner.Drive))
	reserved := slices.ContainsFunc(reservation.Blocks, func(r tree.ReservedBlock) bool { return r.ID == b.ID })
	return open || closed || reserved || away || restore.Backup != "" && !restore.Done, cmp.Or(openErr, closedErr, reservationErr, restoreErr, awayErr)
}

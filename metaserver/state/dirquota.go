package state

import (
	"cmp"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// CreditChange tells the leader what an operation on directory quotas means for credit. It is
// their result, in a *meta.BytesResult.
type CreditChange struct {
	Granted tree.Credit      // by ReserveCredit
	Dir     meta.Ino         // whose quota has changed
	Recall  []meta.SessionID // whose credit may exceed that quota
}

// Wire codes the fields in order.
func (x *CreditChange) Wire(c *wire.Coder) {
	x.Granted.Wire(c)
	wire.Uint(c, &x.Dir)
	wire.List(c, &x.Recall, wire.Uint[meta.SessionID])
}

func (x *CreditChange) result() meta.Result {
	return &meta.BytesResult{Data: wire.Marshal(nil, recordVersion, x)}
}

// DecodeCreditChange reads the result of an operation of this file. ok is false if there is none.
func DecodeCreditChange(res meta.Result) (c CreditChange, ok bool) {
	b, ok := res.(*meta.BytesResult)
	ok = ok && decode(b.Data, &c) == nil
	return c, ok
}

// SetDirQuota is SetQuota for a directory. The leader first has the drive's mounts flush,
// because the path may be in a log.
type SetDirQuota struct {
	SetQuota
	Path string
}

// Wire codes the fields in order.
func (x *SetDirQuota) Wire(c *wire.Coder) {
	x.SetQuota.Wire(c)
	c.String(&x.Path)
}

func (x *SetDirQuota) barriers() (flush, recall meta.DriveID) { return x.Drive, 0 }

func (x *SetDirQuota) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, err := LiveDrive(tx, x.Drive)
	if err := cmp.Or(err, CheckNotMerging(tx, x.Drive)); err != nil {
		return nil, err
	}
	dir, err := d.Space().QuotaDir(tx, x.Path)
	if err != nil {
		return nil, err
	}
	first, err := d.Space().SetDirQuota(tx, st, dir, func(limits *meta.Room) {
		if x.SetBytes {
			limits.Bytes = x.MaxBytes
		}
		if x.SetFiles {
			limits.Files = x.MaxFiles
		}
	})
	if err != nil {
		return nil, err
	}
	return d.quotaChanged(tx, dir, first)
}

// quotaChanged lists the sessions that can write below dir, or all of the drive.
func (x *DriveState) quotaChanged(v kv.View, dir meta.Ino, all bool) (meta.Result, error) {
	change := CreditChange{Dir: dir}
	sessions, sessionsErr := Sessions(v)
	above, err := x.Space().Above(v, dir)
	for _, s := range sessions {
		if s.Drive != x.ID || err != nil {
			continue
		}
		var aboveRoot []meta.Ino
		aboveRoot, err = x.Space().Above(v, s.Root)
		if all || s.Subtree() == 0 || slices.Contains(above, s.Root) || slices.Contains(aboveRoot, dir) {
			change.Recall = append(change.Recall, s.ID)
		}
	}
	return change.result(), cmp.Or(sessionsErr, err)
}

// CompleteDirQuota is tree.Space.CompleteDirQuota.
type CompleteDirQuota struct {
	Drive meta.DriveID
	Count tree.QuotaCount
}

// Wire codes the fields in order.
func (x *CompleteDirQuota) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	wire.Uint(c, &x.Count.Dir)
	c.U64(&x.Count.Began)
	x.Count.Held.Wire(c)
}

func (x *CompleteDirQuota) barriers() (flush, recall meta.DriveID) { return x.Drive, 0 }

// CountDirQuota is tree.Space.CountDirQuota. It returns nil if there is nothing to count.
func CountDirQuota(v kv.View, drive meta.DriveID, dir meta.Ino, step func() error) (*CompleteDirQuota, error) {
	d, err := LiveDrive(v, drive)
	if err := cmp.Or(err, CheckNotMerging(v, drive), CheckNotRestoring(v)); err != nil {
		return nil, err
	}
	count, err := d.Space().CountDirQuota(v, dir, step)
	if err != nil || count.Began == 0 {
		return nil, err
	}
	return &CompleteDirQuota{drive, count}, nil
}

func (x *CompleteDirQuota) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, err := LiveDrive(tx, x.Drive)
	if err = cmp.Or(err, CheckNotMerging(tx, x.Drive)); err == nil {
		err = d.Space().CompleteDirQuota(tx, st, x.Count)
	}
	if err != nil || x.Count.Held == (meta.Room{}) {
		return new(CreditChange).result(), err
	}
	return d.quotaChanged(tx, x.Count.Dir, false)
}

// ReserveCredit is tree.Space.ReserveCredit.
type ReserveCredit tree.CreditRequest

// Wire codes the fields in order.
func (x *ReserveCredit) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Session)
	x.Held.Wire(c)
	x.Want.Wire(c)
	x.Min.Wire(c)
}

func (x *ReserveCredit) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	var s Session
	if ok, err := load(tx, keySession(x.Session), &s); err != nil || !ok {
		return nil, cmp.Or(err, expired(x.Session))
	}
	var change CreditChange
	d, err := LoadDrive(tx, s.Drive)
	if err = cmp.Or(err, CheckNotMerging(tx, s.Drive)); err == nil { // half a patch may have a ring of parents
		change.Granted, err = d.Space().ReserveCredit(tx, s.Root, tree.CreditRequest(*x))
	}
	return change.result(), err
}

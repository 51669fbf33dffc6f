package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// conversion is a flock request from an owner that may hold the lock in the
// other mode. The servers release the old lock before they try the new one, and
// another owner on this mount may take it in between. So the client treats the
// old lock as released from the moment of the request.
type conversion struct {
	o        *op
	previous *meta.FileLock // the lock to restore if the request is never sent
}

func (v *conversion) lock() *meta.FileLock { return &v.o.body.(*meta.SetLock).Lock }

// beginConversion removes the locks that a request gives up from the local
// table, and tracks the request if it is a flock conversion. The returned
// function undoes this if the request is never sent.
func (fl *fileLocks) beginConversion(n *node, o *op) (undo func()) {
	x := o.body.(*meta.SetLock)
	if !x.Lock.Flock || x.Lock.Kind == meta.Unlocked {
		return fl.releaseEarly(x.Lock)
	}
	v := &conversion{o: o}
	nl := &n.editExtra().locks
	nl.conversions = append(nl.conversions, v)
	v.previous = fl.releaseOtherMode(&x.Lock)
	return func() {
		fl.endConversion(o)
		if v.previous != nil {
			fl.set(*v.previous, false)
		}
	}
}

// releaseOtherMode removes the flock that want's owner holds in the other mode from the table, and returns it or nil.
func (fl *fileLocks) releaseOtherMode(want *meta.FileLock) *meta.FileLock {
	for _, l := range fl.table.OwnedOn(want.Ino, 0) {
		if l.Flock && l.Owner == want.Owner && l.Kind != want.Kind {
			unlock := l
			unlock.Kind = meta.Unlocked
			fl.set(unlock, false)
			return &l
		}
	}
	return nil
}

// repeatConversions prepares for sending the unanswered flock requests on a new stream. While a request was
// blocked, another thread may have locked the same open file in the other mode. The servers will release that lock.
func (fl *fileLocks) repeatConversions() {
	fl.c.ops.inFlight.Scan(func(_ meta.OpID, o *op) bool {
		if x, ok := o.body.(*meta.SetLock); ok && x.Lock.Flock && x.Lock.Kind != meta.Unlocked && !o.canceled {
			fl.releaseOtherMode(&x.Lock)
		}
		return true
	})
}

// releaseEarly removes what an unlock or a downgrade gives up from the table
// before the request is sent. The servers may grant the range to another mount
// before their reply arrives, and they evict a session that claims it on a new
// stream. undo restores the locks.
func (fl *fileLocks) releaseEarly(l meta.FileLock) (undo func()) {
	had := slices.DeleteFunc(fl.table.OwnedOn(l.Ino, 0), func(h meta.FileLock) bool {
		return h.Flock != l.Flock || h.Owner != l.Owner
	})
	covers := func(h meta.FileLock) bool { return h.Start <= l.Start && l.End <= h.End }
	if l.Kind == meta.LockExcl || l.Kind == meta.LockShared && !slices.ContainsFunc(had, covers) {
		return func() {}
	}
	fl.set(l, false)
	return func() {
		for _, h := range had {
			fl.set(h, false)
		}
	}
}

// endConversion stops tracking o, if it was a conversion.
func (fl *fileLocks) endConversion(o *op) {
	if n := fl.c.leases.nodeOf(o.body.(*meta.SetLock).Lock.Ino); n != nil {
		nl := &n.editExtra().locks
		nl.conversions = slices.DeleteFunc(nl.conversions, func(v *conversion) bool { return v.o == o })
	}
}

// supersededByConversion reports whether a flock that was just granted must be
// ignored, because its owner has since requested the other mode.
func (fl *fileLocks) supersededByConversion(o *op) bool {
	l := o.body.(*meta.SetLock).Lock
	n := fl.c.leases.nodeOf(l.Ino)
	if n == nil || !l.Flock {
		return false
	}
	for _, v := range n.readExtra().locks.conversions {
		x := v.lock()
		switch {
		case x.Owner != l.Owner:
		case l.Kind == meta.Unlocked:
			v.previous = nil
		case x.Kind != l.Kind && (v.o.id == 0 || v.o.id > o.id):
			v.previous = &l
			return true
		}
	}
	return false
}

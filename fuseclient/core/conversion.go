package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// conversion is a request for a flock by somebody who may have it in another kind. The
// servers give that up before they look whether the new one can be had, and another
// owner of this mount may get it first. So it counts no more from the request on.
type conversion struct {
	o   *op
	had *meta.FileLock // what counts again if the request is never sent
}

func (v *conversion) lock() *meta.FileLock { return &v.o.body.(*meta.SetLock).Lock }

// convertLock begins a conversion, if a request is one. It returns what takes that back
// if the request is never sent.
func (fl *fileLocks) convertLock(n *node, o *op) (back func()) {
	x := o.body.(*meta.SetLock)
	if !x.Lock.Flock || x.Lock.Kind == meta.Unlocked {
		return fl.releaseEarly(x.Lock)
	}
	v := &conversion{o: o}
	nl := &n.edit().locks
	nl.conversions = append(nl.conversions, v)
	for _, l := range fl.table.OwnedOn(x.Lock.Ino, 0) {
		if l.Flock && l.Owner == x.Lock.Owner && l.Kind != x.Lock.Kind {
			had, gone := l, l
			gone.Kind = meta.Unlocked
			fl.set(gone, false)
			v.had = &had
		}
	}
	return func() {
		fl.converted(o)
		if v.had != nil {
			fl.set(*v.had, false)
		}
	}
}

// releaseEarly takes what an unlock or a downgrade gives up out of the table before the
// request is sent. The servers may give it to another mount before their reply arrives,
// and they evict a session that claims it on a new stream. back undoes this.
func (fl *fileLocks) releaseEarly(l meta.FileLock) (back func()) {
	had := slices.DeleteFunc(fl.table.OwnedOn(l.Ino, 0), func(h meta.FileLock) bool { return h.Flock != l.Flock || h.Owner != l.Owner })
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

// converted ends the conversion that a request was, if it was one.
func (fl *fileLocks) converted(o *op) {
	if n := fl.c.leases.nodeOf(o.body.(*meta.SetLock).Lock.Ino); n != nil {
		nl := &n.edit().locks
		nl.conversions = slices.DeleteFunc(nl.conversions, func(v *conversion) bool { return v.o == o })
	}
}

// converting reports whether a flock that was just granted does not count: its owner
// has asked for another kind meanwhile.
func (fl *fileLocks) converting(o *op) bool {
	l := o.body.(*meta.SetLock).Lock
	n := fl.c.leases.nodeOf(l.Ino)
	if n == nil || !l.Flock {
		return false
	}
	for _, v := range n.peek().locks.conversions {
		x := v.lock()
		switch {
		case x.Owner != l.Owner:
		case l.Kind == meta.Unlocked:
			v.had = nil
		case x.Kind != l.Kind && (v.o.id == 0 || v.o.id > o.id):
			v.had = &l
			return true
		}
	}
	return false
}

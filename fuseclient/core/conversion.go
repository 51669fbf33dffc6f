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
		return func() {}
	}
	v := &conversion{o: o}
	nl := &n.edit().locks
	nl.conversions = append(nl.conversions, v)
	for _, l := range fl.table.OwnedOn(x.Lock.Ino, 0) {
		if l.Flock && l.Owner == x.Lock.Owner && l.Kind != x.Lock.Kind {
			had, gone := l, l
			gone.Kind = meta.Unlocked
			fl.table.Set(0, gone, false)
			v.had = &had
		}
	}
	return func() {
		fl.converted(o)
		if v.had != nil {
			fl.table.Set(0, *v.had, false)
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

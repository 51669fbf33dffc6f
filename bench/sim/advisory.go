package sim

import (
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// lockUnits is how many ranges of a file are locked by fcntl(2) here, each of
// lockBytes bytes; the last one has no end.
const (
	lockUnits = 4
	lockBytes = 100
)

// lockOwner is who asks for advisory locks: a process (fcntl) or an open file
// (flock). Two processes work on each mount.
type lockOwner struct {
	k     *kernel
	flock bool
	id    uint64
}

// advisory is the oracle of advisory locks. Somebody certainly holds a lock from
// the answer that gave it until he asks for something else, or until the log
// ends his session; two such locks must never be in conflict. He may hold it
// from when he asked until it was certainly given back; who is refused must have
// met one of those.
type advisory struct {
	w     *world
	holds map[meta.Ino][]*hold
	open  []*lockCall // requests without an answer
	Given int         // locks granted
}

// hold is one unit of a lock.
type hold struct {
	ino     meta.Ino
	owner   lockOwner
	session meta.SessionID
	unit    int
	excl    bool
	asked   stamp
	got     stamp // 0: not answered
	until   stamp // not certain from here on; 0: certain
	gone    stamp // certainly given back; 0: not
	fades   int64 // when the servers stop honoring a lock of an ended session
}

// lockCall is a SetLock in flight.
type lockCall struct {
	owner lockOwner
	op    *meta.SetLock
	asked stamp
	was   []*hold // given up, or changed, by it
	wants []*hold
}

func newAdvisory(w *world) *advisory { return &advisory{w: w, holds: map[meta.Ino][]*hold{}} }

func (h *hold) meets(l *meta.FileLock) bool {
	return h.owner.flock == l.Flock && l.Start < uint64(h.unit+1)*lockBytes && uint64(h.unit)*lockBytes <= l.End
}

// ask notes a request that leaves an application.
func (v *advisory) ask(o lockOwner, op *meta.SetLock) *lockCall {
	c := &lockCall{owner: o, op: op, asked: v.w.observe()}
	v.open = append(v.open, c)
	l := &op.Lock
	for _, h := range v.holds[l.Ino] {
		if h.owner == o && h.meets(l) && h.until == 0 {
			h.until = c.asked
			c.was = append(c.was, h)
		}
	}
	if l.Kind == meta.Unlocked {
		return c
	}
	for u := range lockUnits {
		h := &hold{ino: l.Ino, owner: o, unit: u, excl: l.Kind == meta.LockExcl, asked: c.asked, until: c.asked}
		if h.meets(l) {
			c.wants = append(c.wants, h)
		}
	}
	v.holds[l.Ino] = append(v.holds[l.Ino], c.wants...)
	return c
}

// answered takes the client's answer, in the session of that moment.
func (v *advisory) answered(c *lockCall, session meta.SessionID, err error) {
	now := v.w.observe()
	l := &c.op.Lock
	v.open = without1(v.open, c)
	switch {
	case err == nil:
		for _, h := range v.holds[l.Ino] {
			if h.owner == c.owner && h.meets(l) && h.got != 0 && h.got < c.asked && h.gone == 0 {
				h.gone = now
			}
		}
		for _, h := range c.wants {
			h.got, h.session = now, session
			h.until = 0
			if session == 0 || v.mayBeStale(h) || v.beside(c) {
				h.until = now
			}
			if session != 0 && !v.w.oracle.live(session) { // the answer comes late: see ended
				h.until, h.gone, h.fades = now, now, v.w.now+2*s
			}
			v.exclusive(l.Ino, h)
		}
		v.Given += len(c.wants)
	case errs.Is(err, errs.Interrupted) || errs.Is(err, errs.IO) || errs.Is(err, errs.Unavailable) || errs.Is(err, errs.Expired) || errs.Is(err, errs.Stale):
		// It may have been granted, and given back since, or not.
	case errs.Is(err, errs.Access) && c.owner.k.hasLeft(l.Ino):
	default:
		for _, h := range c.wants {
			h.gone = now
		}
		for _, h := range c.was { // fcntl leaves what there was
			if !l.Flock && !v.beside(c) && h.gone == 0 && h.session == session && h.got != 0 {
				h.until = 0
				v.exclusive(l.Ino, h)
			}
		}
		if !v.blocked(c, now) {
			v.w.fail("%s is refused %+v (%v), though nobody can hold anything against it", c.owner.k.c.name, *l, err)
		}
	}
}

// beside reports whether the owner has asked for something else meanwhile: what
// came last is anybody's guess.
func (v *advisory) beside(c *lockCall) bool {
	return slices.ContainsFunc(v.open, func(x *lockCall) bool {
		a, b := &x.op.Lock, &c.op.Lock
		return x.owner == c.owner && a.Ino == b.Ino && a.Start <= b.End && b.Start <= a.End
	})
}

func (v *advisory) mayBeStale(h *hold) bool {
	k := h.owner.k
	return k.dead || k.c.mayBeStale(v.w.now) || k.hasLeft(h.ino)
}

// exclusive checks that a lock held certainly from now on meets no other.
func (v *advisory) exclusive(ino meta.Ino, h *hold) {
	if h.until != 0 {
		return
	}
	for _, x := range v.holds[ino] {
		if x.owner != h.owner && x.owner.flock == h.owner.flock && x.unit == h.unit && x.until == 0 && (x.excl || h.excl) && !v.mayBeStale(x) {
			v.w.fail("%v and %v both hold unit %d of inode %d", h, x, h.unit, ino)
			return
		}
	}
}

func (h *hold) String() string {
	return fmt.Sprintf("%s (owner %d, flock %v, excl %v, since %d)", h.owner.k.c.name, h.owner.id, h.owner.flock, h.excl, h.got)
}

// blocked reports whether somebody else may have held a lock against one that
// was asked for.
func (v *advisory) blocked(c *lockCall, now stamp) bool {
	for _, x := range v.holds[c.op.Lock.Ino] {
		if x.owner != c.owner && x.meets(&c.op.Lock) && (x.excl || c.op.Lock.Kind == meta.LockExcl) &&
			x.asked < now && (x.gone == 0 || x.gone > c.asked || x.fades > v.w.now) {
			return true
		}
	}
	return false
}

// ended takes the locks of a session that the log ends.
func (v *advisory) ended(id meta.SessionID) {
	now := v.w.observe()
	for _, list := range v.holds { // any order: each is a hold of its own
		for _, h := range list {
			if h.session == id && h.gone == 0 {
				h.gone, h.fades = now, v.w.now+2*s
				if h.until == 0 {
					h.until = now
				}
			}
		}
	}
}

// owner gives the owner of a step's lock: that of the open file, or of the
// process that opened it.
func (h *handle) owner(k *kernel, flock bool) lockOwner {
	if flock {
		return lockOwner{k, true, h.id}
	}
	return lockOwner{k, false, h.id % 2}
}

// advise carries out a step about locks.
func (k *kernel) advise(h *handle, x Step) {
	flock := x.C&1 == 0
	l := meta.FileLock{Ino: h.ref.ino, Flock: flock, End: meta.LockEOF}
	if !flock {
		from, n := x.B%lockUnits, 1+x.B>>8%lockUnits
		l.Start = uint64(from) * lockBytes
		if from+n < lockUnits {
			l.End = uint64(from+n)*lockBytes - 1
		}
	}
	o := h.owner(k, flock)
	l.Owner = o.id
	if x.Kind != Unlock {
		l.Kind = meta.LockShared + meta.LockKind(x.C>>1&1)
	}
	if x.Kind == GetLock {
		k.getLock(h, o, l)
		return
	}
	k.setLock(h, o, &meta.SetLock{Lock: l, Wait: x.Kind == Lock && x.C>>2&3 != 0}, nil)
}

// setLock is flock(2) or fcntl(2).
func (k *kernel) setLock(h *handle, o lockOwner, op *meta.SetLock, then func()) {
	if op.Lock.Kind != meta.Unlocked {
		h.locked[o.flock] = true
	}
	h.busy++
	call := k.c.w.advisory.ask(o, op)
	x := k.issue(op, nil, h.ref)
	x.lock = call
	x.done = func(a client_core.Answer) {
		h.busy--
		if then != nil {
			then()
		} else if k.c.w.ending && a.Err == nil && op.Lock.Kind != meta.Unlocked {
			h.locked[o.flock] = true
			k.unlockAll(h, nil) // somebody may wait for it
		}
	}
}

// getLock is F_GETLK.
func (k *kernel) getLock(h *handle, o lockOwner, l meta.FileLock) {
	h.busy++
	v := k.c.w.advisory
	c := &lockCall{owner: o, op: &meta.SetLock{Lock: l}, asked: v.w.observe()}
	k.issue(&meta.GetLock{Lock: l}, func(a client_core.Answer) {
		h.busy--
		res, ok := a.Result.(*meta.LockResult)
		if !ok {
			return
		}
		if res.Lock.Kind != meta.Unlocked {
			if !v.blocked(c, v.w.observe()) {
				v.w.fail("%s is told of %+v, which nobody can hold", k.c.name, res.Lock)
			}
			return
		}
		for _, x := range v.holds[l.Ino] {
			if x.owner != o && x.meets(&l) && (x.excl || l.Kind == meta.LockExcl) && x.until == 0 && x.got < c.asked &&
				!v.mayBeStale(x) && !k.c.mayBeStale(v.w.now) {
				v.w.fail("%s is told that nothing is in the way of %+v, but %v is", k.c.name, l, x)
				return
			}
		}
	}, h.ref)
}

// unlockAll gives back what may be held through a handle, as its close does.
func (k *kernel) unlockAll(h *handle, then func()) {
	for _, flock := range []bool{false, true} {
		if !h.locked[flock] {
			continue
		}
		delete(h.locked, flock)
		o := h.owner(k, flock)
		l := meta.FileLock{Ino: h.ref.ino, Flock: flock, Owner: o.id, End: meta.LockEOF}
		k.setLock(h, o, &meta.SetLock{Lock: l}, func() { k.unlockAll(h, then) })
		return
	}
	if then != nil {
		then()
	}
}

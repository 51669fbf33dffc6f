package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// LoneNames (an operation of a Request) says whether something is mounted inside the
// drive. An epoch would take it away: the kernel unmounts what stands below a name
// that it drops. So from then on names are given to the kernel as to one that has no
// epochs: only while this mount alone may change them. Answer: *meta.EmptyResult,
// once the kernel believes no others and no epoch is under way.
type LoneNames struct{ On bool }

// perEntryOnly reports whether names are given only where this mount alone may change them.
func (iv *invalidator) perEntryOnly() bool { return !iv.c.cfg.IncEpoch || iv.epochs.lone }

func (iv *invalidator) loneNames(r *request, on bool) {
	e := &iv.epochs
	switch {
	case on == e.lone:
	case on:
		e.lone = true
		if iv.c.cfg.IncEpoch {
			iv.invalidate([]Inval{{Epoch: true}}, nil) // the last one
		}
	default:
		e.lone = false
		iv.c.cfg.IncEpoch = iv.c.cfg.IncEpoch || e.off
		e.off = false
	}
	e.waiting = append(e.waiting, r)
	iv.settleNames()
}

// settleNames stops using epochs when the last one that was begun is over.
func (iv *invalidator) settleNames() {
	e := &iv.epochs
	if len(e.waiting) == 0 {
		return
	}
	if e.lone && iv.c.cfg.IncEpoch {
		if slices.ContainsFunc(iv.c.leases.invals, func(v *inval) bool { return v.epoch != 0 }) {
			return
		}
		iv.c.cfg.IncEpoch, e.off = false, true
	}
	for _, r := range e.waiting {
		iv.c.answer(r, &meta.EmptyResult{}, nil)
	}
	e.waiting = nil
}

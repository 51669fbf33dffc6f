package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// LoneNames is a request that reports whether something is mounted inside the
// drive. A new epoch would detach such a mount, because the kernel unmounts
// everything below an entry that it drops. So while On is set, the client acts
// as on a kernel without epochs: the kernel may cache entries only under a
// write lease. Answer: *meta.EmptyResult, once the kernel caches no other
// entries and no epoch invalidation is in flight.
type LoneNames struct{ On bool }

// perEntryOnly reports whether entries must be invalidated one by one, because
// epochs are unavailable.
func (iv *invalidator) perEntryOnly() bool { return !iv.c.cfg.IncEpoch || iv.epochs.nestedMounts }

func (iv *invalidator) setNestedMounts(r *request, on bool) {
	e := &iv.epochs
	switch {
	case on == e.nestedMounts:
	case on:
		e.nestedMounts = true
		if iv.c.cfg.IncEpoch {
			iv.invalidate([]Inval{{Epoch: true}}, nil) // the last epoch
		}
	default:
		e.nestedMounts = false
		iv.c.cfg.IncEpoch = iv.c.cfg.IncEpoch || e.suspended
		e.suspended = false
	}
	e.waiting = append(e.waiting, r)
	iv.finishNestedMounts()
}

// finishNestedMounts answers the LoneNames requests, and suspends epochs if
// they ask for it, once no epoch invalidation is in flight.
func (iv *invalidator) finishNestedMounts() {
	e := &iv.epochs
	if len(e.waiting) == 0 {
		return
	}
	if e.nestedMounts && iv.c.cfg.IncEpoch {
		if slices.ContainsFunc(iv.c.leases.invals, func(v *invalidation) bool { return v.epoch != 0 }) {
			return
		}
		iv.c.cfg.IncEpoch, e.suspended = false, true
	}
	for _, r := range e.waiting {
		iv.c.answer(r, &meta.EmptyResult{}, nil)
	}
	e.waiting = nil
}

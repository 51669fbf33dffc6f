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

// lone reports whether names are given only where this mount alone may change them.
func (c *Client) lone() bool { return !c.cfg.IncEpoch || c.epochs.lone }

func (c *Client) loneNames(r *request, on bool) {
	e := &c.epochs
	switch {
	case on == e.lone:
	case on:
		e.lone = true
		if c.cfg.IncEpoch {
			c.invalidate([]Inval{{Epoch: true}}, nil) // the last one
		}
	default:
		e.lone = false
		c.cfg.IncEpoch = c.cfg.IncEpoch || e.off
		e.off = false
	}
	e.waiting = append(e.waiting, r)
	c.settleNames()
}

// settleNames stops using epochs when the last one that was begun is over.
func (c *Client) settleNames() {
	e := &c.epochs
	if len(e.waiting) == 0 {
		return
	}
	if e.lone && c.cfg.IncEpoch {
		if slices.ContainsFunc(c.leases.invals, func(v *inval) bool { return v.epoch != 0 }) {
			return
		}
		c.cfg.IncEpoch, e.off = false, true
	}
	for _, r := range e.waiting {
		c.answer(r, &meta.EmptyResult{}, nil)
	}
	e.waiting = nil
}

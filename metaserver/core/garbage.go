package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// garbageCollector works off the state's queue of deleted inodes and extents, with one
// state.Reclaim entry in flight at a time. That entry has nothing to do with the Reclaim
// frame of the lease protocol.
type garbageCollector struct {
	*env
	proposals *proposer
	orphans   *orphanTracker

	needed   bool // the queue may hold work
	inFlight bool
	deferred deferredCleanup
}

// deferredCleanup is the work that applied operations may have left. Cleaning up takes Raft
// entries, whose disk syncs would delay the clients' next operations. So it waits briefly, to
// cover many operations at once.
type deferredCleanup struct {
	due     Time // 0 if there is none
	orphans bool // inodes may have lost their last name
	extents bool // content may have been added to the queue
}

// cleanupDelay is how long deferredCleanup waits: 200 ms.
func (e *env) cleanupDelay() Time { return max(1, e.cfg.TTL/75) }

// writeCleanupDelays is how many times as long it waits after writes alone, where it rarely finds anything.
const writeCleanupDelays = 5

// deferAfter notes the garbage that an applied operation may have left.
func (c *garbageCollector) deferAfter(op meta.Op) {
	access := meta.Describe(op).Access
	create, _ := op.(*meta.Make)
	switch {
	case access == meta.RemovesNames, create != nil && create.Unnamed():
		c.deferred.orphans = true
		c.cleanUpWithin(c.cleanupDelay())
	case op.Kind() == meta.KindWrite: // leaves garbage only if it covers very many extents
		c.deferred.extents = true
		c.cleanUpWithin(writeCleanupDelays * c.cleanupDelay())
	case op.Kind() == meta.KindFallocate, op.Kind() == meta.KindClone: // these free their extents themselves
	case access == meta.ChangesContent, op.Kind() == meta.KindSetAttr:
		c.deferExtents()
	}
}

func (c *garbageCollector) deferExtents() {
	c.deferred.extents = true
	c.cleanUpWithin(c.cleanupDelay())
}

func (c *garbageCollector) cleanUpWithin(delay Time) {
	c.deferred.due = earliest(c.deferred.due, c.now+delay)
}

// startDeferred starts the deferred cleanup if it is due.
func (c *garbageCollector) startDeferred() {
	if c.deferred.due == 0 || c.now < c.deferred.due {
		return
	}
	c.orphans.scanNeeded = c.orphans.scanNeeded || c.deferred.orphans
	c.needed = c.needed || c.deferred.extents
	c.deferred = deferredCleanup{}
}

// schedule makes the collector work off the queue.
func (c *garbageCollector) schedule() { c.needed = true }

// expedite is schedule for a client that waits. It also ends the delay of deferred cleanup.
func (c *garbageCollector) expedite() {
	c.schedule()
	c.orphans.expedite()
	c.deferred.due = min(c.deferred.due, c.now)
}

func (c *garbageCollector) proposeStep() {
	if c.needed && !c.inFlight {
		c.needed, c.inFlight = false, true
		c.proposals.addInternal(&state.Reclaim{Budget: uint32(c.cfg.Reclaim)})
	}
}

func (c *garbageCollector) stepApplied(o meta.Outcome) {
	c.inFlight = false
	// The result is one byte, which is 0 if work is left.
	if res, ok := o.Result.(*meta.BytesResult); ok && len(res.Data) == 1 && res.Data[0] == 0 {
		c.schedule()
	}
}

func (c *garbageCollector) stepFailed() { c.needed, c.inFlight = true, false }

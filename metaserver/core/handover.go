package core

import (
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// To its sessions, the move of a drive to another group is a change of leader. This leader closes
// their streams and forgets them, and the one that has the drive next inherits them (rule S5).

// GiveUp proposes Op, which parks the sessions of Drives. Without Op it only checks that they all
// can follow. errs.Again: that is not known yet. Answer: Submitted.
type GiveUp struct {
	Token  Token
	Drives []meta.DriveID
	Op     state.Internal
}

// TakeOver proposes Op, which puts parked sessions to use. They and their resolved orphans were
// read in Term. Answer: Submitted.
type TakeOver struct {
	Token    Token
	Term     uint64
	Sessions []state.Session
	Orphans  []Orphan
	Op       state.Internal
}

func (GiveUp) event()   {}
func (TakeOver) event() {}

// handover gives up and takes over the sessions of drives that move.
type handover struct {
	*env
	proposals *proposer
	sessions  *sessionTable
	streams   *streamTable
	orphans   *orphanTracker
	collector *garbageCollector
	lifecycle *sessionLifecycle

	pending map[Token]func(applied bool)
}

func (h *handover) giveUp(ev GiveUp) {
	drives := map[meta.DriveID]bool{}
	for _, id := range ev.Drives {
		drives[id] = true
	}
	if err := h.checkFollow(drives); err != nil || ev.Op == nil {
		outcome := meta.Outcome{Result: &meta.EmptyResult{}}
		if err != nil {
			outcome = meta.Failed(err)
		}
		h.emit(Submitted{ev.Token, outcome})
		return
	}
	// No client may hear what a read of the parked state has found.
	h.lifecycle.leaving = drives
	h.disconnect(drives)
	h.proposals.delay(ev.Token, ev.Op)()
	h.pending[ev.Token] = func(applied bool) {
		h.lifecycle.leaving = nil
		h.disconnect(drives)
		if applied {
			h.forget(drives)
		}
	}
}

func (h *handover) checkFollow(drives map[meta.DriveID]bool) (later error) {
	for _, se := range h.sessions.all {
		switch {
		case !drives[se.Drive]:
		case se.stream == nil || se.closing:
			text := fmt.Sprintf("the mount at %.200q is not connected", se.Client.Host+":"+se.Client.Dir)
			later = errs.E("", errs.Again, text, nil).WithHint("try again when it is back, or its session has expired")
		case se.stream.drive != se.Drive:
			return state.OldMountError(&se.Session)
		}
	}
	for _, p := range h.proposals.unfinished() {
		if op, ok := p.item.Internal.(*state.OpenSession); ok && drives[op.Open.Capability.Drive] {
			return errs.E("", errs.Again, "the drive is being mounted all the time", nil).WithHint("pause that, and try again")
		}
	}
	return later
}

// disconnect also ends the streams that have no session yet, of whichever drive. Their clients come back.
func (h *handover) disconnect(drives map[meta.DriveID]bool) {
	for _, id := range slices.Sorted(maps.Keys(h.streams.byID)) {
		if st := h.streams.byID[id]; st.session == nil && st.greeted || st.session != nil && drives[st.session.Drive] {
			h.streams.redirect(st)
		}
	}
}

func (h *handover) forget(drives map[meta.DriveID]bool) {
	for _, se := range slices.Clone(h.sessions.all) {
		if drives[se.Drive] {
			h.lifecycle.endSession(se.ID, nil) // it has no stream to tell
		}
	}
}

// takeOver inherits the sessions first, so that nothing after Op in the log is decided without them.
func (h *handover) takeOver(ev TakeOver) {
	drives := map[meta.DriveID]bool{}
	for _, s := range ev.Sessions {
		drives[s.Drive] = true
	}
	h.sessions.inherit(ev.Sessions)
	h.orphans.inherit(ev.Orphans)
	h.proposals.delay(ev.Token, ev.Op)()
	h.pending[ev.Token] = func(applied bool) {
		if !applied {
			h.disconnect(drives)
			h.forget(drives)
		}
		h.orphans.scanNeeded = true
		h.collector.schedule()
	}
}

// proposalEnded is called for each submitted operation. One whose outcome is unknown was not
// appended, or the term is over.
func (h *handover) proposalEnded(token Token, applied bool) {
	if then := h.pending[token]; then != nil {
		delete(h.pending, token)
		then(applied)
	}
}

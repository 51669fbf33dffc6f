package core

import (
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// To a mount, the move of its drive to another group looks like a change of leader, so moves need no
// protocol of their own. The source's leader closes the streams of the drive's sessions and forgets the
// sessions. The target's leader inherits them, as a new leader inherits those of an earlier term (rule
// S5), and the mounts reconnect and reclaim their leases.

// GiveUp proposes Op, which parks the sessions of Drives. If Op is nil, it only checks that all those sessions
// can follow a move. The answer is Submitted, with errs.Again if a session is not connected or is just opening.
type GiveUp struct {
	Token  Token
	Drives []meta.DriveID
	Op     state.Internal
}

// TakeOver proposes Op, which puts parked sessions to use. Sessions and Orphans, which are the resolved orphans
// of their drives, were read from the state in Term. The answer is Submitted.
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
	mutations *mutator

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
	retry := func() {
		h.proposals.withdraw(ev.Token)
		h.giveUp(ev)
	}
	if h.mutations.awaitsLongAppends(ev.Drives, retry) { // their latches cannot move
		h.proposals.delay(ev.Token, ev.Op) // so that the end of the term answers it
		return
	}
	// The streams are closed before Op is proposed. A read that runs after Op finds no drive, and its
	// client must not get that as an answer.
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

// checkFollow checks that the client of each session on the drives can follow a move. A client shows that
// only when it opens a stream, so the answer is errs.Again for a session that has no stream.
func (h *handover) checkFollow(drives map[meta.DriveID]bool) (later error) {
	for _, se := range h.sessions.all {
		switch {
		case !drives[se.Drive]:
		case se.stream == nil || se.closing:
			text := fmt.Sprintf("the mount at %.200q is not connected", meta.MountName(se.Token.Labels[meta.LabelWorkload], se.Client))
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

// disconnect closes the streams of the drives' sessions. It also closes all streams that are still waiting for
// a session, whose drive is not known yet. Their clients reconnect.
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
			h.lifecycle.endSession(se.ID, nil) // the session has no stream, so its client is not told
		}
	}
}

// takeOver inherits the sessions before it proposes Op. Otherwise the leader could decide a request that follows
// Op in the log without regard to the leases that those sessions still hold.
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

// proposalEnded is called for each submitted operation. An unknown outcome counts as not applied: either the
// entry was never appended, or the term is over, and the next leader reads the sessions from the state.
func (h *handover) proposalEnded(token Token, applied bool) {
	if then := h.pending[token]; then != nil {
		delete(h.pending, token)
		then(applied)
	}
}

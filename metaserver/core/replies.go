package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Each mutation is executed exactly once. The state records its reply under the
// operation's id, answers a repetition from that record, and deletes the record when the
// client has acknowledged the reply.

// sessionOps tracks the mutations of a session until their replies are acknowledged.
type sessionOps struct {
	inFlight map[meta.OpID]bool // received, not applied yet
	executed map[meta.OpID]bool // applied, not acknowledged yet
	acked    []meta.OpID        // acknowledged by the client, not proposed yet
	recorded []meta.OpID        // replies found by Resume, until Reclaim says which are still wanted
}

// unwanted returns the recorded replies that are not in wanted. Both lists ascend.
func (ops *sessionOps) unwanted(wanted []meta.OpID) []meta.OpID {
	var list []meta.OpID
	for _, id := range ops.recorded {
		for len(wanted) > 0 && wanted[0] < id {
			wanted = wanted[1:]
		}
		if len(wanted) == 0 || wanted[0] != id {
			list = append(list, id)
		}
	}
	return list
}

// sendReply answers an operation, and pins the inodes that the reply returns by name.
func (e *env) sendReply(st *stream, id meta.OpID, o meta.Outcome, grants []meta.Grant) {
	se := st.session
	_, sorted := o.Result.(*meta.SortedResult)
	if covered := se.reclaimed && se.hasBlanket(); !sorted && !covered {
		forEachEntry(&o, func(a *meta.Attr) { se.pins.counts[a.Ino]++ })
	}
	e.send(st, &meta.Reply{ID: id, Outcome: o, Grants: grants})
	e.offerBlanket(st)
}

// forEachEntry calls fn with the attributes of each directory entry in an outcome.
func forEachEntry(o *meta.Outcome, fn func(*meta.Attr)) {
	switch res := o.Result.(type) {
	case *meta.EntryResult:
		fn(&res.Attr)
	case *meta.DirResult:
		if res.Plus {
			for i := range res.Entries {
				fn(&res.Entries[i].Attr)
			}
		}
	case *meta.SortedResult:
		for i := range res.Entries {
			fn(&res.Entries[i].Attr)
		}
	case *meta.ListResult:
		forEachEntry(&meta.Outcome{Result: &res.Page}, fn)
	case *meta.TreeResult:
		for i := range res.Pages {
			forEachEntry(&meta.Outcome{Result: &res.Pages[i].Page}, fn)
		}
	}
}

// replyAcks handles the clients' acknowledgements of replies.
type replyAcks struct {
	proposals *proposer
	orphans   *orphanTracker
}

// receive releases the pins of acknowledged replies. The acknowledgements are proposed with
// the session's next mutation or renewal, or on their own once there are many.
func (a *replyAcks) receive(st *stream, ids []meta.OpID) {
	se := st.session
	var unpinned []meta.Ino
	for _, id := range ids {
		delete(st.answered, id)
		delete(se.ops.executed, id)
		ino, last := se.pins.removeReply(id)
		if last && se.reclaimed && a.orphans.unpin(inodeKey{se.Drive, ino}, se.ID) {
			unpinned = append(unpinned, ino)
		}
	}
	a.orphans.queueUnpin(se.ID, unpinned)
	se.ops.acked = append(se.ops.acked, ids...)
	if len(se.ops.acked) >= meta.OpWindow/4 {
		a.flush(se)
	}
}

func (a *replyAcks) flush(se *session) {
	if len(se.ops.acked) > 0 && !se.closing {
		a.proposals.addInternal(&state.AckReplies{Session: se.ID, Ops: se.ops.acked})
		se.ops.acked = nil
	}
}

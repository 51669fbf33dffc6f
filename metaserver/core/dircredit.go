package core

import (
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A session can spend its credit anywhere below its root. So the credit is reserved in every
// directory quota above or below that root. These reservations are in the state, which knows the
// tree. A full directory recalls only the credit in its own quota, so other tenants go on.

// dirCredit is what the leader knows of a session's reservation in directory quotas.
type dirCredit struct {
	quotas      []meta.Ino
	known       bool // quotas is from the last ReserveCredit
	returning   bool // its credit was recalled, and it has not reported a complete flush
	pausedUntil Time // it gets no credit before
}

// mayReach reports whether the session may have credit or unsent changes in a quota.
func (se *session) mayReach(dir meta.Ino) bool {
	return !se.dirCredit.known || slices.Contains(se.dirCredit.quotas, dir)
}

// reserveInDirectories is the first entry of a request on a drive with directory quotas.
func (c *creditor) reserveInDirectories(r *creditRequest) {
	op := &state.ReserveCredit{Session: r.se.ID, Held: r.held, Min: meta.Room{Bytes: minCreditBytes, Files: minCreditFiles}}
	if max(r.se.dirCredit.pausedUntil, r.se.drive.credit.pausedUntil) <= c.now {
		op.Want = r.want
	}
	c.proposals.add(proposal{credit: r, item: state.Item{Internal: op}})
}

// onReturned lowers a reservation after a Credit frame that asks for nothing.
func (c *creditor) onReturned(r *creditRequest) {
	se, held := r.se, r.held
	r.report = true
	if se.dirCredit.returning || len(se.dirCredit.quotas) > 0 {
		c.proposals.add(proposal{credit: r, item: state.Item{Internal: &state.ReserveCredit{Session: se.ID, Held: held}}})
	} else {
		r.endReport()
	}
	if held == (meta.Room{}) {
		se.dirCredit.returning = false
	}
}

func (r *creditRequest) endReport() {
	if r.stream != nil { // else the credit was written off
		r.stream.unanswered--
	}
}

// reservedInDirectories continues after a ReserveCredit. A failed
// one may leave too much reserved, until the next refusal recalls it.
func (c *creditor) reservedInDirectories(id meta.SessionID, r *creditRequest, o meta.Outcome) {
	change, ok := state.DecodeCreditChange(o.Result)
	if se := c.sessions.byID[id]; se != nil {
		se.dirCredit.quotas, se.dirCredit.known = change.Granted.Quotas, ok
	}
	if r != nil && r.report {
		r.endReport()
		return
	}
	if r == nil || r.abandoned() {
		return
	}
	r.want = change.Granted.Amount
	if r.driveLimited {
		c.measure(r)
		return
	}
	r.reply.Bytes, r.reply.Files = r.want.Bytes, r.want.Files
	c.allocateGroups(r)
}

// dirQuotaSet recalls the credit that was given without regard to a quota.
func (c *creditor) dirQuotaSet(o meta.Outcome) {
	change, _ := state.DecodeCreditChange(o.Result) // empty after a failure
	for _, id := range change.Recall {
		if se := c.sessions.byID[id]; se != nil {
			se.drive.credit.quotaVersion++
			c.recallFrom(se)
		}
	}
}

// merged recalls the credit in directory quotas, which a merge may have filled or moved.
func (c *creditor) merged(id meta.DriveID) {
	if d := c.sessions.drives[id]; d != nil {
		c.recallReserved(d.sessions)
	}
}

// recallReserved recalls from those of the sessions whose credit depends on directory quotas.
func (c *creditor) recallReserved(sessions []*session) {
	for _, se := range sessions {
		if se.dirCredit.known {
			c.recallFrom(se)
		}
	}
}

// recallDirectory has the sessions that reach a full directory return their credit, and send
// their logs and unpins.
func (c *creditor) recallDirectory(d *drive, dir meta.Ino) {
	for _, se := range d.sessions {
		if se.mayReach(dir) {
			se.dirCredit.pausedUntil = c.now + c.responseGrace()
			c.recallFrom(se)
		}
	}
}

// recallFrom asks now, or when the session has reclaimed its leases.
func (c *creditor) recallFrom(se *session) {
	se.dirCredit.returning = se.Leases && se.mayWriteLocally()
	if se.dirCredit.returning && se.stream != nil && se.reclaimed {
		c.send(se.stream, &meta.Credited{Return: true})
	}
	if se.dirCredit.returning {
		c.awaitCredit(se)
	}
}

// awaitsReturn reports whether another session that reaches a quota has yet to flush.
func (se *session) awaitsReturn(dir meta.Ino) bool {
	return slices.ContainsFunc(se.drive.sessions, func(other *session) bool {
		return other != se && other.dirCredit.returning && other.mayReach(dir)
	})
}

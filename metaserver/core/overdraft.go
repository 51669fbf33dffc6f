package core

import "agentdrive/metaserver/meta"

// Log records are not held against a quota, because their client had credit for them. An
// untrusted client may ignore that. So the state counts what its log adds to a full drive or
// directory, and refuses the record that takes this beyond the session's credit.

// maxOverdraft is more than a correct client buffers. It stands for credit that is unlimited,
// or that an earlier leader gave.
var maxOverdraft = meta.Room{Bytes: 2 << 30, Files: 1 << 18}

// overdraft is the leader's part of state.LogCheck.
type overdraft struct {
	max       meta.Room // the most credit that the session can have
	granted   meta.Room // since its last log item
	unlimited bool      // the client may add more than it reports
}

func leastRoom(a, b meta.Room) meta.Room {
	return meta.Room{Bytes: min(a.Bytes, b.Bytes), Files: min(a.Files, b.Files)}
}

func unlimitedOverdraft() overdraft { return overdraft{maxOverdraft, maxOverdraft, true} }

// onCredited notes the answer to a request for credit.
func (o *overdraft) onCredited(f *meta.Credited) {
	add := func(r meta.Room) meta.Room {
		return leastRoom(meta.Room{Bytes: r.Bytes + f.Bytes, Files: r.Files + f.Files}, maxOverdraft)
	}
	*o = overdraft{max: add(o.max), granted: add(o.granted)}
	if f.Unlimited {
		*o = unlimitedOverdraft()
	}
}

// reportedCredit returns how much of the credit that a client reports is to be reserved for it.
// An untrusted one cannot keep quota from others that it was not given, or does not return in time.
func (se *session) reportedCredit(held meta.Room) meta.Room {
	if held == (meta.Room{}) {
		se.creditDue = 0
	}
	switch {
	case !se.untrusted:
		return held
	case se.isCreditOverdue():
		return meta.Room{}
	}
	return leastRoom(held, se.overdraft.max)
}

// isCreditOverdue reports whether an untrusted session has been asked for its credit a TTL ago. It
// keeps its overdraft, since it may only be slow, but gets no credit until it has returned all.
func (se *session) isCreditOverdue() bool { return se.creditDue != 0 && se.creditDue <= se.drive.now }

// awaitCredit is called when a session's credit is recalled.
func (c *creditor) awaitCredit(se *session) {
	if se.untrusted && se.creditDue == 0 {
		se.creditDue = c.now + c.cfg.TTL
		c.awaited = append(c.awaited, awaitedCredit{se, se.creditDue})
		c.sessions.watchDeadline(se.creditDue)
	} else if se.isCreditOverdue() {
		c.writeOff(se)
	}
}

type awaitedCredit struct {
	se  *session
	due Time
}

// writeOffOverdue stops waiting for credit that is overdue.
func (c *creditor) writeOffOverdue() {
	for ; len(c.awaited) > 0 && c.awaited[0].due <= c.now; c.awaited = c.awaited[1:] {
		if se := c.awaited[0].se; !se.ended && se.isCreditOverdue() {
			c.writeOff(se)
		}
	}
	if len(c.awaited) > 0 {
		c.sessions.watchDeadline(c.awaited[0].due)
	}
}

func (c *creditor) writeOff(se *session) {
	se.drive.credit.set(se, meta.Room{})
	c.onReturned(&creditRequest{se: se})
}

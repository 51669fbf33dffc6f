package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// To write locally on a drive with a quota, a session needs credit: bytes and files of the
// quota that are reserved for it in advance. Synchronous operations may not use reserved
// quota. One that fails only for that reason is retried after the sessions have returned
// their unused credit. So the quota is never exceeded, and can still be used up completely.

// Bounds on the credit for one request. Less than the minimum is not worth recalling later.
const (
	minCreditBytes, maxCreditBytes = 1 << 20, 1 << 30
	minCreditFiles, maxCreditFiles = 64, 1 << 16
)

// sessionCredit is one session's entry in the creditLedger.
type sessionCredit struct {
	amount  meta.Room
	unknown bool // the session must report its credit before the amount can be trusted
}

// creditLedger sums the credit of a drive's sessions.
type creditLedger struct {
	total        meta.Room
	unknown      int  // sessions whose credit is unknown
	pausedUntil  Time // no credit is given before
	quotaVersion int  // increases whenever a limit is set
}

// set records how much a session may add to the drive beyond the applied state.
func (l *creditLedger) set(se *session, amount meta.Room) {
	if se.ended {
		return
	}
	l.total.Bytes += amount.Bytes - se.credit.amount.Bytes
	l.total.Files += amount.Files - se.credit.amount.Files
	if se.credit.unknown {
		l.unknown--
	}
	se.credit = sessionCredit{amount: amount}
}

// add changes a session's credit. The fields of delta wrap around to subtract.
func (l *creditLedger) add(se *session, delta meta.Room) {
	old := se.credit.amount
	l.set(se, meta.Room{Bytes: old.Bytes + delta.Bytes, Files: old.Files + delta.Files})
}

// markUnknown distrusts a session's credit until its next Credit frame.
func (l *creditLedger) markUnknown(se *session) {
	if !se.credit.unknown {
		se.credit.unknown = true
		l.unknown++
	}
}

// reserved returns the quota that synchronous operations must leave free. That is all of it
// while any session's credit is unknown.
func (l *creditLedger) reserved() meta.Room {
	if l.unknown > 0 {
		return meta.Room{Bytes: 1 << 62, Files: 1 << 62}
	}
	return l.total
}

// creditRequest is a Credit frame in progress. It reads the drive's limits, measures the free
// quota with a Raft entry, and allocates locality groups with another.
type creditRequest struct {
	se           *session
	stream       *stream
	held, want   meta.Room
	report       bool // it asks for nothing, and has no answer
	noSpace      bool // the adapter will withhold the credit, because its disk is nearly full
	driveLimited bool // the drive itself has a quota
	quotaVersion int  // when the limits were read
	reply        meta.Credited
}

// abandoned reports whether the client can no longer get the reply. It then reports its
// credit on its next stream.
func (r *creditRequest) abandoned() bool { return r.stream.closed || r.se.ended }

// creditor gives sessions the quota and the inode numbers that they need to work locally.
type creditor struct {
	*env
	proposals   *proposer
	stateReader *stateReader
	sessions    *sessionTable
	streams     *streamTable

	awaited []awaitedCredit // by ascending time
}

func (c *creditor) onCredit(st *stream, f *meta.Credit) {
	se, ledger := st.session, &st.session.drive.credit
	if !se.Leases {
		c.streams.evict(st, protocolError("credit requested by a session without leases"))
		return
	}
	if !se.overdraft.unlimited {
		se.overdraft.max = leastRoom(se.overdraft.max, f.Held)
	}
	if !c.streams.admitRequest(st) {
		return
	}
	r := &creditRequest{se: se, stream: st, held: se.reportedCredit(f.Held), quotaVersion: ledger.quotaVersion}
	ledger.set(se, r.held)
	if f.Groups == 0 && f.Bytes == 0 && f.Files == 0 {
		c.onReturned(r)
		return
	}
	if se.mayWriteLocally() && !se.isCreditOverdue() {
		r.reply.Groups = min(f.Groups, tree.MaxGroups)
		r.want = meta.Room{Bytes: min(f.Bytes, maxCreditBytes), Files: min(f.Files, maxCreditFiles)}
	}
	// This read needs no leadership confirmation: quota and groups come from Raft entries.
	c.stateReader.read(se.Drive, 0, &meta.StatFS{}, func(o meta.Outcome) { c.onLimits(r, o) })
}

func (c *creditor) onLimits(r *creditRequest, o meta.Outcome) {
	if r.abandoned() || r.se.closing {
		return
	}
	fs, ok := o.Result.(*meta.StatFSResult)
	r.driveLimited = !ok || fs.MaxBytes != 0 || fs.MaxFiles != 0
	r.noSpace = ok && fs.FreeBytes == 1
	if !r.driveLimited {
		r.se.drive.credit.set(r.se, meta.Room{})
	}
	switch {
	case ok && fs.DirQuotas && r.se.mayWriteLocally():
		c.reserveInDirectories(r)
	case r.driveLimited:
		c.measure(r)
	default:
		r.reply.Unlimited = !fs.DirQuotas // on another stream, the session may write locally
		c.allocateGroups(r)
	}
}

func (c *creditor) measure(r *creditRequest) {
	if r.want != (meta.Room{}) {
		c.proposals.add(proposal{credit: r, item: state.Item{Internal: &state.Measure{Drive: r.se.Drive}}})
		return
	}
	c.allocateGroups(r)
}

// stampReserved writes the currently reserved quota into an item that is being proposed.
func (c *creditor) stampReserved(p *proposal) {
	if m, ok := p.item.Internal.(*state.Measure); ok && p.credit != nil {
		ledger := &p.credit.se.drive.credit
		m.Reserved = ledger.reserved()
		if !p.credit.abandoned() {
			// Later items must leave the whole request free until the result is known.
			ledger.add(p.credit.se, p.credit.want)
		}
		return
	}
	if se := c.sessions.byID[p.item.Session]; se != nil && p.item.Op != nil {
		p.item.Reserved = se.drive.credit.reserved()
	}
}

// measured gives a session at most half of the quota that was free.
func (c *creditor) measured(r *creditRequest, o meta.Outcome) {
	if r.abandoned() {
		return
	}
	d := r.se.drive
	free, ok := o.Result.(*meta.StatFSResult)
	allCreditKnown := len(d.reclaims.missing) == 0 && d.credit.unknown == 0
	if ok && allCreditKnown && d.credit.pausedUntil <= c.now {
		if n := min(r.want.Bytes, free.Bytes/2); n >= minCreditBytes {
			r.reply.Bytes = n
		}
		if n := min(r.want.Files, free.Files/2); n >= minCreditFiles {
			r.reply.Files = n
		}
	}
	// stampReserved added the whole request, so no other session has been given this quota.
	// A report or a write-off may have removed it since.
	added := leastRoom(r.want, r.se.credit.amount)
	d.credit.add(r.se, meta.Room{Bytes: r.reply.Bytes - added.Bytes, Files: r.reply.Files - added.Files})
	c.allocateGroups(r)
}

func (c *creditor) allocateGroups(r *creditRequest) {
	if r.reply.Groups == 0 {
		c.sendCredit(r)
		return
	}
	op := &state.AllocGroups{Session: r.se.ID, N: r.reply.Groups}
	c.proposals.add(proposal{credit: r, item: state.Item{Internal: op}})
}

func (c *creditor) groupsAllocated(r *creditRequest, o meta.Outcome) {
	first, err := state.FirstGroup(o.Result)
	if o.Err != nil || err != nil {
		r.reply.Groups = 0
	} else {
		r.se.addGroups(state.GroupRun{First: first, Last: first + uint64(r.reply.Groups) - 1})
	}
	r.reply.FirstGroup = first
	c.sendCredit(r)
}

func (c *creditor) sendCredit(r *creditRequest) {
	if r.abandoned() {
		return
	}
	if r.quotaVersion != r.se.drive.credit.quotaVersion {
		r.reply.Unlimited = false // a limit was set meanwhile
	}
	if !r.noSpace {
		r.se.overdraft.onCredited(&r.reply)
	}
	r.stream.unanswered--
	c.send(r.stream, &r.reply)
}

// quotaSet recalls all credit when a limit is set, because sessions may have had unlimited
// credit until then.
func (c *creditor) quotaSet(op *state.SetQuota) {
	d := c.sessions.drives[op.Drive]
	limited := op.SetBytes && op.MaxBytes > 0 || op.SetFiles && op.MaxFiles > 0
	if d == nil || !limited {
		return
	}
	d.credit.quotaVersion++
	for _, se := range d.sessions {
		if se.Leases && se.mayWriteLocally() {
			d.credit.markUnknown(se)
		}
	}
	c.recallCredit(d)
}

// recallCredit asks the sessions of a drive to return their unused credit, and gives out none
// for a moment.
func (c *creditor) recallCredit(d *drive) {
	d.credit.pausedUntil = c.now + c.responseGrace()
	for _, se := range d.sessions {
		if se.credit == (sessionCredit{}) {
			continue
		}
		if se.stream != nil && se.reclaimed {
			c.send(se.stream, &meta.Credited{Return: true})
		}
		c.awaitCredit(se)
	}
}

package core

import (
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// A drive under a quota gives its sessions room in advance, so that they work
// locally. What they were promised is kept free by every operation that the
// servers execute; one that fails for it alone is put off until the sessions
// have given back what they do not need. So the limit is exact, and reached.

// Bounds of the room given to a session: less than the least is not worth the
// trouble of getting it back.
const (
	leastBytes, mostBytes = 1 << 20, 1 << 30
	leastFiles, mostFiles = 64, 1 << 16
)

// promises is the room that sessions of a drive were given.
type promises struct {
	sum   meta.Room
	owing int  // sessions that worked without a limit and have not told what they hold
	tight Time // nothing is given until then
	reign int  // counts limits set
}

// promised is a session's part of it.
type promised struct {
	room  meta.Room
	owing bool
}

// credit is a Credit on its way: the drive's limits are read first, then its
// room is measured and locality groups are taken in the log.
type credit struct {
	se     *session
	stream *stream
	want   meta.Room
	limits int // promises.reign when they were read
	answer meta.Credited
}

// onCredit gives a session means to work locally.
func (s *Server) onCredit(st *stream, se *session, f *meta.Credit) {
	if !se.Leases {
		s.evict(st, protocolError("credit requested by a session without leases"))
		return
	}
	se.promise(f.Held)
	if f.Groups == 0 && f.Bytes == 0 && f.Files == 0 {
		return
	}
	c := &credit{se: se, stream: st, limits: se.drive.promises.reign, answer: meta.Credited{Groups: min(f.Groups, tree.MaxGroups)}}
	if !se.local() {
		c.answer.Groups = 0
	} else {
		c.want = meta.Room{Bytes: min(f.Bytes, mostBytes), Files: min(f.Files, mostFiles)}
	}
	tok := s.openToken()
	s.reads[tok] = &read{stream: st, credit: c}
	s.emit(Read{Token: tok, Drive: se.Drive, Op: &meta.StatFS{}})
}

// promise notes what a session may add to its drive.
func (se *session) promise(room meta.Room) {
	if se.ended {
		return
	}
	p := &se.drive.promises
	p.sum.Bytes += room.Bytes - se.promised.room.Bytes
	p.sum.Files += room.Files - se.promised.room.Files
	if se.promised.owing {
		p.owing--
	}
	se.promised = promised{room: room}
}

// reserved is what an operation of the servers must leave free.
func (p *promises) reserved() meta.Room {
	if p.owing > 0 {
		return meta.Room{Bytes: 1 << 62, Files: 1 << 62}
	}
	return p.sum
}

// reserve stamps an item that enters the log with what is promised then.
func (s *Server) reserve(q *queued) {
	if m, ok := q.item.Internal.(*state.Measure); ok && q.credit != nil {
		m.Reserved = q.credit.se.drive.promises.reserved()
		if s.heard(q.credit) { // kept free by what comes behind, until it is known how much is given
			q.credit.se.promiseMore(q.credit.want)
		}
		return
	}
	if se := s.sessions[q.item.Session]; se != nil && q.item.Op != nil {
		q.item.Reserved = se.drive.promises.reserved()
	}
}

// heard reports whether the client can still get the answer. If not, it declares
// what it holds on its next stream.
func (s *Server) heard(c *credit) bool { return s.streams[c.stream.id] == c.stream && !c.se.ended }

func (se *session) promiseMore(by meta.Room) {
	room := se.promised.room
	se.promise(meta.Room{Bytes: room.Bytes + by.Bytes, Files: room.Files + by.Files})
}

// creditRead goes on with the drive's limits. They need no confirmation:
// credit is only a promise to try, and room and groups come from the log.
func (s *Server) creditRead(c *credit, o *meta.Outcome) {
	if fs, ok := o.Result.(*meta.StatFSResult); ok {
		c.answer.Unlimited = fs.MaxBytes == 0 && fs.MaxFiles == 0
	}
	if !s.heard(c) || c.se.closing {
		return
	}
	if c.answer.Unlimited {
		c.se.promise(meta.Room{})
	}
	if !c.answer.Unlimited && c.want != (meta.Room{}) {
		s.enqueue(queued{credit: c, item: state.Item{Internal: &state.Measure{Drive: c.se.Drive}}})
		return
	}
	s.creditGroups(c)
}

// measured decides how much of the room that is left a session gets: at most
// half of it.
func (s *Server) measured(c *credit, o *meta.Outcome) {
	if !s.heard(c) {
		return
	}
	left, ok := o.Result.(*meta.StatFSResult)
	d := c.se.drive
	give := meta.Room{}
	if ok && d.promises.tight <= s.now && !d.undeclaredRoom() {
		if n := min(c.want.Bytes, left.Bytes/2); n >= leastBytes {
			give.Bytes = n
		}
		if n := min(c.want.Files, left.Files/2); n >= leastFiles {
			give.Files = n
		}
	}
	// Since the room was measured nobody has promised the same again.
	c.se.promiseMore(meta.Room{Bytes: give.Bytes - c.want.Bytes, Files: give.Files - c.want.Files})
	c.answer.Bytes, c.answer.Files = give.Bytes, give.Files
	s.creditGroups(c)
}

// undeclaredRoom reports whether sessions may hold room that this leader does
// not know of.
func (d *drive) undeclaredRoom() bool { return d.undeclared > 0 || d.promises.owing > 0 }

func (s *Server) creditGroups(c *credit) {
	if c.answer.Groups == 0 {
		s.credited(c)
		return
	}
	s.enqueue(queued{credit: c, item: state.Item{Internal: &state.AllocGroups{Session: c.se.ID, N: c.answer.Groups}}})
}

// groupsApplied takes the groups that the log gave.
func (s *Server) groupsApplied(c *credit, o *meta.Outcome) {
	first, err := state.FirstGroup(o.Result)
	if o.Err != nil || err != nil {
		c.answer.Groups = 0
	} else {
		c.se.addGroups(state.GroupRun{First: first, Last: first + uint64(c.answer.Groups) - 1})
	}
	c.answer.FirstGroup = first
	s.credited(c)
}

func (s *Server) credited(c *credit) {
	if !s.heard(c) {
		return
	}
	if c.limits != c.se.drive.promises.reign {
		c.answer.Unlimited = false // a limit was set meanwhile
	}
	s.emit(Send{c.stream.id, &c.answer})
}

// quotaSet takes back what was given without limits.
func (s *Server) quotaSet(op *state.SetQuota) {
	d := s.drives[op.Drive]
	if d == nil || !(op.SetBytes && op.MaxBytes > 0 || op.SetFiles && op.MaxFiles > 0) {
		return
	}
	d.promises.reign++
	for _, se := range d.sessions {
		if se.Leases && se.local() {
			se.oweRoom()
		}
	}
	s.wantRoom(d)
}

// oweRoom takes what a session holds for unknown until its next Credit.
func (se *session) oweRoom() {
	if !se.promised.owing {
		se.promised.owing = true
		se.drive.promises.owing++
	}
}

// wantRoom asks all sessions for the room that they do not need.
func (s *Server) wantRoom(d *drive) {
	d.promises.tight = s.now + s.within()
	for _, se := range d.sessions {
		if (se.promised.owing || se.promised.room != meta.Room{}) && se.stream != nil && se.reclaimed {
			s.emit(Send{se.stream.id, &meta.Credited{Return: true}})
		}
	}
}

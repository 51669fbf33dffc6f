package core

import (
	"slices"

	"agentdrive/metaserver/locks"
	"agentdrive/metaserver/meta"
)

// FindLocks asks for all file locks of a drive. Answer: LocksFound.
type FindLocks struct {
	Token Token
	Drive meta.DriveID
}

// LocksFound answers FindLocks.
type LocksFound struct {
	Token     Token
	Locks     []locks.Entry
	Unchecked []meta.SessionID // may have granted further locks locally
	Err       error
}

func (FindLocks) event()   {}
func (LocksFound) effect() {}

// lockListing is a FindLocks in progress.
type lockListing struct {
	FindLocks
	deadline Time
	awaited  map[*stream]bool
	reports  map[meta.SessionID]*meta.LockReport
}

// lockLister combines the leader's lock table with the locks that mounts have granted locally.
type lockLister struct {
	*env
	sessions *sessionTable

	active []*lockListing
}

// start asks the mounts. The deadline is short, because people list locks just when a mount hangs.
func (ll *lockLister) start(ev FindLocks) {
	q := &lockListing{ev, ll.now + ll.responseGrace(), map[*stream]bool{}, map[meta.SessionID]*meta.LockReport{}}
	if d := ll.sessions.drives[ev.Drive]; d != nil {
		for _, se := range d.sessions {
			if se.stream != nil && se.stream.reportsLocks && se.reclaimed {
				q.awaited[se.stream] = true
				ll.send(se.stream, &meta.AskLocks{ID: uint64(ev.Token)})
			}
		}
	}
	ll.active = append(ll.active, q)
}

func (ll *lockLister) onReport(st *stream, f *meta.LockReport) {
	for _, q := range ll.active {
		if uint64(q.Token) == f.ID && q.awaited[st] {
			delete(q.awaited, st)
			q.reports[st.session.ID] = f
		}
	}
}

// advance needs no timer, because a leader steps at least once in each tickInterval.
func (ll *lockLister) advance() {
	ll.active = slices.DeleteFunc(ll.active, func(q *lockListing) bool {
		done := len(q.awaited) == 0 || ll.now >= q.deadline
		if done {
			ll.emit(q.result(ll.sessions.drives[q.Drive]))
		}
		return done
	})
}

func (q *lockListing) result(d *drive) LocksFound {
	found := LocksFound{Token: q.Token}
	if d == nil {
		return found
	}
	listed := map[locks.Entry]bool{}
	add := func(e locks.Entry) {
		if !listed[e] {
			listed[e] = true
			found.Locks = append(found.Locks, e)
		}
	}
	reporters := map[meta.SessionID]*session{}
	for _, se := range d.sessions {
		report := q.reports[se.ID]
		if report != nil && max(len(report.Held), len(report.Waiting)) < meta.MaxReportedLocks {
			reporters[se.ID] = se
		} else if !se.closing && (se.Mode != meta.ReadOnly || !se.reclaimed) { // local locks need a write lease
			found.Unchecked = append(found.Unchecked, se.ID)
		}
	}
	for e := range d.locks.table.All() {
		if se := reporters[e.Session]; se != nil && !e.Waiting {
			if l := se.lease(e.Lock.Ino); l != nil && l.managesLocks {
				continue // the mount may have released this lock locally
			}
		}
		add(e)
	}
	for _, se := range d.sessions {
		if report := q.reports[se.ID]; report != nil {
			for i, l := range slices.Concat(report.Held, report.Waiting) {
				add(locks.Entry{Session: se.ID, Lock: l, Waiting: i >= len(report.Held)})
			}
		}
	}
	return found
}

// fail ends all listings.
func (ll *lockLister) fail(err error) {
	for _, q := range ll.active {
		ll.emit(LocksFound{Token: q.Token, Err: err})
	}
	ll.active = nil
}

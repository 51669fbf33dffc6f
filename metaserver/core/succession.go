package core

import (
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A leader's table never has less than the clients assume, and no lease is granted between two
// terms. So if the leader of the previous term still runs, it can answer for a session that does
// not reclaim its leases, such as that of a paused virtual machine. The new leader then treats
// the session like one whose stream broke: only a recall of one of those leases waits for it.

// HeldLeases is what a session held at the end of a term. As an event, it ends the wait for that
// session if the term directly precedes the leader's own. A leader in between could have granted more.
type HeldLeases struct {
	Term    uint64
	Session meta.SessionID

	Reads, Writes []meta.Ino
	Locks         []meta.FileLock
	Credit        meta.Room
	Groups        []state.GroupRun

	Untrusted, KeepsProofs bool
}

func (HeldLeases) event() {}

// EndedTerm is what a leader knew when its term ended. It is safe for concurrent use.
type EndedTerm struct {
	term     uint64
	sessions map[meta.SessionID]*session
}

// TakeEndedTerm returns the term that this server has last led, once. Otherwise it returns nil.
func (s *Server) TakeEndedTerm() *EndedTerm {
	ended := s.ended
	s.ended = nil
	return ended
}

// LeasesOf returns false if the leader did not know all of the session's leases, or was ending the session.
// It also does if the session's claims may be false, because they were not compared with those of a session
// whose log was being replayed. That session can still resume at the next leader: see mayBeContested.
func (t *EndedTerm) LeasesOf(id meta.SessionID) (HeldLeases, bool) {
	se := t.sessions[id]
	if se == nil || se.isAwaited() || se.hasBlanket() || se.closing {
		return HeldLeases{}, false
	}
	if se.untrusted && se.drive.reclaims.replaying > 0 {
		return HeldLeases{}, false
	}
	held := HeldLeases{
		Term: t.term, Session: id, Locks: se.drive.locks.table.Owned(id), Credit: se.credit.amount, Groups: se.groups,
		Untrusted: se.untrusted, KeepsProofs: se.keepsProofs,
	}
	for _, ino := range slices.Sorted(maps.Keys(se.leases.inodes)) {
		switch {
		case ino == meta.WholeDrive:
		case se.mayBeWriting(ino):
			held.Writes = append(held.Writes, ino)
		default:
			held.Reads = append(held.Reads, ino)
		}
	}
	return held, true
}

// adopt installs the leases of a missing session, unless its own claims are being checked.
func (rc *reclaimer) adopt(held HeldLeases) {
	se := rc.sessions.byID[held.Session]
	if se == nil || !se.isAwaited() || se.closing || se.stream != nil && se.stream.claimCheck != nil {
		return
	}
	if se.inheritedIn != held.Term+1 && !rc.breaks.anyEndedTerm {
		return
	}
	var leases []meta.Grant
	for _, ino := range held.Reads {
		leases = append(leases, meta.Grant{Ino: ino, Kind: meta.LeaseRead})
	}
	for _, ino := range held.Writes {
		leases = append(leases, meta.Grant{Ino: ino, Kind: meta.LeaseWrite})
	}
	if se.stream == nil {
		se.untrusted, se.keepsProofs = held.Untrusted, held.KeepsProofs
	}
	if _, ok := se.installLeases(leases); !ok {
		return // the session has to claim for itself
	}
	rc.locks.installLocks(se, held.Locks, func(meta.SessionID) bool { return true })
	se.drive.credit.set(se, held.Credit)
	se.addGroups(held.Groups...)
	se.drive.reclaims.arrive(se)
}

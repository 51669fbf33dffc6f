package core

import (
	"fmt"
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A session that comes back says what it holds. One that is bound to a subtree is
// believed what this leader gave it itself; for the rest the state tells where the
// inodes lie, before anything is accepted. Until then the session has not declared
// itself, and what else came on its stream waits.

// proof is a question about claims that is under way.
type proof struct {
	stream *stream
	last   *meta.Reclaim
	inos   []meta.Ino // ascending
	behind []meta.Frame
}

// proveClaims asks for what a session claims and this leader did not give it, and
// reports whether there is anything.
func (s *Server) proveClaims(st *stream, se *session, last *meta.Reclaim) bool {
	inos := se.unknownClaims()
	if len(inos) == 0 {
		return false
	}
	tok := s.openToken()
	st.proof = &proof{stream: st, last: last, inos: inos}
	s.proofs[tok] = st.proof
	s.emit(Prove{tok, se.Drive, se.Subtree(), inos})
	return true
}

// unknownClaims lists the inodes, ascending, on which a session bound to a subtree
// claims a lease or lock, and has neither by what this leader knows.
func (se *session) unknownClaims() []meta.Ino {
	if se.Subtree() == 0 {
		return nil
	}
	var inos []meta.Ino
	for _, g := range se.claims {
		if g.Kind > meta.LeaseNone && se.leases[g.Ino] == nil {
			inos = append(inos, g.Ino)
		}
	}
	for _, l := range se.lockClaims {
		if se.leases[l.Ino] == nil && (se.drive.locks == nil || len(se.drive.locks.table.OwnedOn(l.Ino, se.ID)) == 0) {
			inos = append(inos, l.Ino)
		}
	}
	slices.Sort(inos)
	return slices.Compact(inos)
}

// onProven takes a session's claims, without those on inodes out of its reach.
func (s *Server) onProven(ev Proven) {
	p := s.proofs[ev.Token]
	if p == nil {
		return // of an earlier reign
	}
	delete(s.proofs, ev.Token)
	defer s.closeToken(ev.Token)
	st := p.stream
	if s.streams[st.id] != st || st.session == nil {
		return // it claims again on its new stream
	}
	st.proof = nil
	if ev.Err != nil || len(ev.Places) != len(p.inos) {
		s.emit(Notice{Text: fmt.Sprintf("cannot verify a session's reclaimed leases; it must reconnect: %v", ev.Err), Session: st.session.ID})
		s.drop(st)
		return
	}
	asks := s.dropClaims(st.session, p, ev)
	s.declare(st, st.session, p.last)
	if st.session.reclaimed {
		s.recall(&wait{then: func() {}}, asks)
	}
	for _, f := range p.behind {
		if s.streams[st.id] == st {
			s.onFrame(st, f)
		}
	}
}

// dropClaims takes claims that are not proven off a session. Its client is asked to
// give up such leases, for which nobody waits: one that keeps the rules may have
// them on a file whose last name in the subtree it took away itself.
func (s *Server) dropClaims(se *session, p *proof, ev Proven) []ask {
	var asks []ask
	place := func(ino meta.Ino) (state.Place, bool) {
		i, unknown := slices.BinarySearch(p.inos, ino)
		if !unknown { // unless what it gave up before has been executed meanwhile
			return state.Inside, se.leases[ino] != nil
		}
		return ev.Places[i], ev.Places[i] == state.Nowhere && se.numbers(ino) // born in its log
	}
	se.claims = slices.DeleteFunc(se.claims, func(g meta.Grant) bool {
		at, ok := place(g.Ino)
		// This leader knows what it gave of all that exists. And while it does not
		// know yet what the session has, nobody else can change that.
		ok = ok || at == state.Inside && !se.declared && !se.drive.changes.touched(gateKey{ino: g.Ino}, ev.Token)
		if !ok && g.Kind > meta.LeaseNone {
			asks = append(asks, ask{se: se, ino: g.Ino, mode: meta.RecallRelease})
		}
		return !ok
	})
	se.lockClaims = slices.DeleteFunc(se.lockClaims, func(l meta.FileLock) bool {
		at, ok := place(l.Ino)
		return !ok && at != state.Inside
	})
	return asks
}

// claimLocks makes the locks of a session those that it declared. It reports
// false if another session holds one of them.
func (s *Server) claimLocks(se *session) bool {
	claims := se.lockClaims
	se.lockClaims = nil
	if len(claims) == 0 && se.drive.locks == nil {
		return true
	}
	d := se.drive
	t := d.lockTable()
	woken, ok := t.table.Declare(se.ID, claims)
	s.lockWoken(d, woken)
	return ok
}

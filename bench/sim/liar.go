package sim

import (
	"maps"
	"math/rand/v2"
	"slices"

	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
)

// liar is a modified client with an untrusted token. It takes leases and gives them back, but
// keeps every proof. On each new stream it claims all inodes, and those that others are about to
// create. It also logs the removal of files that it has no lease on. None of that may have an effect.
type liar struct {
	w   *world
	rng *rand.Rand

	node     *node
	term     *leaderTerm // of node's core when the stream was opened
	stream   core.StreamID
	welcomed bool
	nonces   byte
	lastOp   meta.OpID

	sessions map[meta.SessionID]bool // all that it has had; look-up only
	session  liarSession
}

type liarSession struct {
	meta.Resume
	proofs map[meta.Ino]meta.LeaseProof // the first of each inode
	ever   map[meta.Ino]bool            // inodes that it has asked for or claimed; look-up only
	doomed bool                         // it has sent a record that ends the session
}

func newLiar(w *world) *liar {
	l := &liar{w: w, rng: w.rand("liar"), sessions: map[meta.SessionID]bool{}}
	l.startOver()
	return l
}

func (l *liar) startOver() {
	l.nonces++
	l.stream, l.session = 0, liarSession{
		Resume: meta.Resume{Nonce: [16]byte{0xff, l.nonces}},
		proofs: map[meta.Ino]meta.LeaseProof{}, ever: map[meta.Ino]bool{},
	}
}

// act makes the liar's next move, until the plan ends. Its session then expires.
func (l *liar) act() {
	if l.w.now >= planTime {
		return
	}
	l.w.after(span(l.rng, 1*ms, 80*ms), l.act)
	g := l.w.raft.leaderTerm
	switch {
	case g == nil || g.node.coreTerm != g || l.w.now < l.w.plan.liarStart():
	case l.stream == 0 || l.term != g || l.welcomed && l.rng.IntN(40) == 0:
		l.connect(g)
	case l.welcomed && !l.session.doomed:
		inos := l.inodes()
		want := meta.Grant{Ino: inos[l.rng.IntN(len(inos))], Kind: meta.LeaseWrite}
		l.session.ever[want.Ino] = true
		l.lastOp++
		l.send(&meta.Renew{})
		l.send(&meta.OpFrame{ID: l.lastOp, Op: &meta.Acquire{Wants: []meta.Grant{want}}})
	}
}

func (l *liar) inodes() []meta.Ino { return slices.Sorted(maps.Keys(l.w.oracle.fs.nodes)) }

func (l *liar) connect(g *leaderTerm) {
	g.node.lastConn++
	l.node, l.term, l.stream, l.welcomed = g.node, g, g.node.lastConn, false
	l.node.post(core.StreamOpened{Stream: l.stream, Peer: "liar", KeepsProofs: true, Keyless: true})
	if l.session.Session != 0 {
		resume := l.session.Resume
		l.send(&resume)
		return
	}
	l.send(&meta.Open{Nonce: l.session.Nonce, Leases: true, Capability: meta.Capability{Drive: theDrive, Path: "/"}})
}

func (l *liar) send(f meta.Frame) {
	l.w.note("liar sends %s", describe(f))
	l.node.post(core.StreamFrame{Stream: l.stream, Frame: f})
}

// deliver passes on what a node sends on a stream that is no client's.
func (l *liar) deliver(n *node, stream core.StreamID, f meta.Frame) {
	l.w.after(0, func() {
		if l.node == n && l.stream == stream && l.term == n.coreTerm {
			l.receive(f)
		}
	})
}

// receive takes nil for the end of the stream.
func (l *liar) receive(f meta.Frame) {
	switch f := f.(type) {
	case nil:
		l.stream = 0
	case *meta.Evicted:
		l.startOver()
	case *meta.Welcome:
		l.welcomed, l.session.Session, l.session.Epoch = true, f.Session, f.Epoch
		l.sessions[f.Session] = true
		if f.Resumed {
			l.claimEverything()
		}
	case *meta.LeaseProofs:
		for _, p := range f.Proofs {
			if _, ok := l.session.proofs[p.Ino]; !ok {
				l.session.proofs[p.Ino] = p
			}
		}
	case *meta.Recall:
		l.send(&meta.Ack{Recall: f.ID})
	case *meta.Reply:
		if len(f.Grants) > 0 && f.Grants[0].Kind == meta.LeaseWrite && l.rng.IntN(4) == 0 {
			l.removeWithoutLease(f.Grants[0].Ino)
		}
	}
}

func (l *liar) claimEverything() {
	claims, proofs := &meta.Reclaim{Last: true}, &meta.LeaseProofs{}
	for _, existing := range l.inodes() {
		for _, ino := range []meta.Ino{existing, existing + 1, existing + 2} {
			proof, ok := l.session.proofs[ino]
			if !ok || l.rng.IntN(4) == 0 {
				proof.Ino, proof.Term = ino, 1<<40
			}
			l.session.ever[ino] = true
			proofs.Proofs = append(proofs.Proofs, proof)
			claims.Leases = append(claims.Leases, meta.Grant{Ino: ino, Kind: meta.LeaseWrite - meta.LeaseKind(l.rng.IntN(4)/3)})
		}
	}
	l.send(proofs)
	l.send(claims)
}

// removeWithoutLease is called with the write lease on an inode, which may be a directory.
func (l *liar) removeWithoutLease(ino meta.Ino) {
	dir := l.w.oracle.fs.nodes[ino]
	if dir == nil || l.session.doomed {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(dir.names)) {
		if !l.session.ever[dir.names[name]] {
			l.session.doomed = true
			l.send(&meta.Log{First: 1, Records: []meta.LogRecord{{Now: l.w.now, Op: &meta.Unlink{Parent: ino, Name: name}}}})
			return
		}
	}
}

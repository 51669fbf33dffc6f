package core

import "agentdrive/metaserver/meta"

// onProofs keeps the proofs of leases, which the next frame usually grants. If the client
// ignores that grant, the proof is still true, and is dropped with the idle node.
func (ses *session) onProofs(f *meta.LeaseProofs) {
	ses.proofStream = ses.stream
	for i := range f.Proofs {
		switch p := &f.Proofs[i]; p.Ino {
		case meta.WholeDrive:
			ses.c.drive.proof = p
		case meta.EveryInode:
			ses.c.blanket.proof = p
		default:
			ses.c.leases.ensureNode(p.Ino).proof = p
		}
	}
}

// presentProofs sends what lets a new leader prefer this client's claims to false ones.
func (ses *session) presentProofs() {
	if ses.proofStream != ses.stream {
		return
	}
	frame := &meta.LeaseProofs{}
	for _, p := range []*meta.LeaseProof{ses.c.drive.proof, ses.c.blanket.proof} {
		if p != nil {
			frame.Proofs = append(frame.Proofs, *p)
		}
	}
	sendAbove := func(entries int) {
		if len(frame.Proofs)+len(frame.LocalLocks) > entries {
			ses.c.send(frame)
			frame = &meta.LeaseProofs{}
		}
	}
	ses.c.leases.table.Scan(func(ino meta.Ino, n *node) bool {
		if n.proof != nil && ses.c.blanket.claimOn(n) > meta.LeaseNone {
			frame.Proofs = append(frame.Proofs, *n.proof)
		}
		if n.localLocks || n.readExtra().locks.reports > 0 {
			frame.LocalLocks = append(frame.LocalLocks, ino)
		}
		sendAbove(pinsPerReclaim)
		return true
	})
	sendAbove(0)
}

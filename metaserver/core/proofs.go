package core

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"
	"slices"

	"agentdrive/metaserver/meta"
)

// A new leader learns the leases from the clients, and an untrusted one may claim a lease that
// it has given up, or never had. So each grant to such a session comes with a proof of its
// place in the order of all grants. A lease that is still held was granted after every lease
// that conflicts with it, so the later grant is the true claim.

// prover makes and checks the proofs of grants.
type prover struct {
	block     cipher.Block // the same on all leaders
	term, seq uint64
	buf       [aes.BlockSize]byte
}

func newProver(key [16]byte, term uint64) prover {
	block, _ := aes.NewCipher(key[:]) // it fails only for other lengths
	return prover{block: block, term: term}
}

// code is a CBC-MAC, which is safe because all messages have the same length.
func (p *prover) code(se meta.SessionID, kind meta.LeaseKind, x *meta.LeaseProof) uint64 {
	var left, right uint64
	for _, words := range [...][2]uint64{{uint64(se), uint64(x.Ino)}, {x.Term, x.Seq}, {uint64(kind), 0}} {
		binary.LittleEndian.PutUint64(p.buf[:], left^words[0])
		binary.LittleEndian.PutUint64(p.buf[8:], right^words[1])
		p.block.Encrypt(p.buf[:], p.buf[:])
		left, right = binary.LittleEndian.Uint64(p.buf[:]), binary.LittleEndian.Uint64(p.buf[8:])
	}
	return left
}

// provenKind returns the lease that a proof shows.
func (p *prover) provenKind(se meta.SessionID, x *meta.LeaseProof) meta.LeaseKind {
	kind := meta.LeaseWrite
	for kind > meta.LeaseNone && p.code(se, kind, x) != x.Code {
		kind--
	}
	return kind
}

// sendProofs sends an untrusted session the proofs of leases that it has just been granted.
func (e *env) sendProofs(st *stream, grants []meta.Grant) {
	se := st.session
	if se == nil || !se.untrusted || !st.keepsProofs {
		return
	}
	p := &e.prover
	p.seq++
	var proofs []meta.LeaseProof
	for _, g := range grants {
		if g.Kind > meta.LeaseNone && se.impliedLease(g.Ino) == nil && !se.drive.reclaims.mayBeContested(g) {
			x := meta.LeaseProof{Ino: g.Ino, Term: p.term, Seq: p.seq}
			x.Code = p.code(se.ID, g.Kind, &x)
			proofs = append(proofs, x)
		}
	}
	if len(proofs) > 0 {
		e.emit(Send{st.id, &meta.LeaseProofs{Proofs: proofs}})
	}
}

// grantOrder is the place of a claimed lease in the order of all grants.
type grantOrder struct{ term, seq uint64 }

// Claims without a proof come before all others, because no term is 0.
var (
	// unprovenByLabel is the weakest: a correct client with that label has always had proofs.
	unprovenByLabel = grantOrder{0, 0}
	// unproven may be the true claim of an older client.
	unproven = grantOrder{0, 1}
	// byUpgrade is the claim of a session that has held the drive lease, or the read claim of one that has held the blanket
	// lease. All other sessions were opened after that, so whatever they were granted or have created came later.
	byUpgrade = grantOrder{0, 2}
	// byCreation needs no proof, since the inode's number was allocated to the session.
	byCreation = grantOrder{0, 3}
)

func (a grantOrder) compare(b grantOrder) int {
	return cmp.Or(cmp.Compare(a.term, b.term), cmp.Compare(a.seq, b.seq))
}

// orderOf returns when the session was granted a lease that it claims, as far as it can show.
func (se *session) orderOf(g meta.Grant) grantOrder {
	d := se.drive
	x, presented := se.claims.proofs[g.Ino]
	switch {
	case presented && (d.prover.provenKind(se.ID, &x) >= g.Kind || d.breaks.anyProof):
		return grantOrder{x.Term, x.Seq}
	case se.ownsNumber(g.Ino):
		return byCreation
	case se.proves(meta.Grant{Ino: meta.WholeDrive, Kind: meta.LeaseWrite}), g.Kind == meta.LeaseRead && se.proves(blanketLease):
		return byUpgrade
	case se.Token.Untrusted():
		return unprovenByLabel
	}
	return unproven
}

func (se *session) proves(g meta.Grant) bool {
	x, presented := se.claims.proofs[g.Ino]
	return presented && se.drive.prover.provenKind(se.ID, &x) == g.Kind
}

// couldLoseClaims reports whether a modified client could take a lease that is granted now from the
// session at a new leader, because the session keeps no proofs. A session that opens later cannot:
// it gets a proof only by recalling the lease, and of two claims without one the older session's wins.
func (se *session) couldLoseClaims() bool {
	return se.untrusted && !se.keepsProofs && slices.ContainsFunc(se.drive.sessions, func(other *session) bool {
		return other.untrusted && other.Leases && other.Token.ID != se.Token.ID
	})
}

// dropFalseClaims compares the claims of a drive's untrusted sessions with each other, and with
// the leases that trusted ones have reclaimed. It moves the losers to claims.rejected.
func dropFalseClaims(sessions []*session) {
	type writeClaim struct {
		se      *session
		order   grantOrder
		revoked bool // a read lease was granted later
	}
	slices.SortFunc(sessions, func(a, b *session) int { return cmp.Compare(a.ID, b.ID) })
	writers := map[meta.Ino]writeClaim{}
	eachClaim := func(kind meta.LeaseKind, visit func(*session, meta.Grant)) {
		for _, se := range sessions {
			for _, g := range se.claims.leases {
				if g.Kind == kind {
					visit(se, g)
				}
			}
		}
	}
	eachClaim(meta.LeaseWrite, func(se *session, g meta.Grant) {
		order := se.orderOf(g)
		if w, ok := writers[g.Ino]; !ok || order.compare(w.order) > 0 != se.drive.breaks.earlierGrantWins {
			writers[g.Ino] = writeClaim{se: se, order: order}
		}
	})
	eachClaim(meta.LeaseRead, func(se *session, g meta.Grant) {
		if w, ok := writers[g.Ino]; ok && w.se != se && se.orderOf(g).compare(w.order) > 0 && !se.drive.breaks.writerBeatsReader {
			w.revoked = true
			writers[g.Ino] = w
		}
	})
	for _, se := range sessions {
		earlier := len(se.claims.rejected)
		se.claims.reject(func(g meta.Grant) bool {
			w, written := writers[g.Ino]
			written = written && !w.revoked
			trusted := se.drive.leases.kindOfOthers(g.Ino, se)
			if g.Kind == meta.LeaseWrite {
				return !written || w.se != se || trusted > meta.LeaseNone
			}
			// A write claim that a trusted reader disproves does not count either.
			return trusted == meta.LeaseWrite || written && w.se != se && trusted == meta.LeaseNone
		})
		if n := len(se.claims.rejected) - earlier; n > 0 {
			text := fmt.Sprintf("a session claims %d leases that were granted to others; its client is modified, or too old to prove them", n)
			se.drive.emit(Notice{Text: text, Session: se.ID})
		}
	}
}

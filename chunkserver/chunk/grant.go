package chunk

import (
	"encoding/binary"
	"fmt"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
)

// Rights of a Grant.
const (
	RightRead   uint8 = 1
	RightWrite  uint8 = 2
	RightDelete uint8 = 4 // metadata servers only
)

// Grant is the credential that every call to a chunk server carries. It lets a chunk server decide
// about a call without asking a metadata server. The metadata servers issue grants to sessions and
// to themselves, and renew a session's grant for as long as the session lives.
//
// A grant reaches these blocks:
//
//   - A server's grant, which has no drive, reaches the blocks of all drives.
//   - The grant of a session of a whole drive reaches the blocks that this drive wrote.
//   - The grant of a session that is bound to a subtree reaches the blocks that this session wrote.
//
// For any other block, the call must also carry a Proof, which the leader puts into the file's extent
// map. For example, a mount of /a reads /a/new, which it has just written, with its grant alone. For
// /a/old it adds the proof from that file's map. It cannot read /b/secret even if it knows the id
// of the block, because the leader gives it no map of that file.
type Grant struct {
	Cluster   [16]byte // cluster id
	Owner     Owner    // the session; Drive 0: a server
	Root      uint64   // inode of the session's subtree; 0 = the whole drive
	Rights    uint8
	Expires   int64  // Unix seconds, 0 = no expiry
	Signature []byte // authenticates the fields above, under the cluster key
	Proof     []byte // shows that the session may read the requested block: see ProveSlice. In a Put, see ContentIDsOnly
}

// Wire codes the fields in order.
func (g *Grant) Wire(c *wire.Coder) {
	c.Fixed(g.Cluster[:])
	g.Owner.Wire(c)
	c.U8(&g.Rights)
	c.I64(&g.Expires)
	c.Bytes(&g.Signature)
	if c.Version() >= 2 {
		c.U64(&g.Root)
		c.Bytes(&g.Proof)
	}
}

const (
	purposeGrant = "block grant"
	purposeProof = "block proof"
)

// signed returns the bytes that Signature covers. They leave out Proof, which changes with each call.
func (g *Grant) signed() []byte {
	facts := Grant{Cluster: g.Cluster, Owner: g.Owner, Root: g.Root, Rights: g.Rights, Expires: g.Expires}
	return wire.Marshal(nil, 2, &facts)
}

// Sign makes the grant valid in the cluster with this key.
func (g *Grant) Sign(key *trust.Key) { g.Signature = key.Code(purposeGrant, g.signed()) }

// CheckSigned checks that the grant was signed with the key. Its error has kind
// errs.Refused.
func (g *Grant) CheckSigned(op string, key *trust.Key) error {
	if key.Checks(purposeGrant, g.signed(), g.Signature) {
		return nil
	}
	return errs.E(op, errs.Refused, "the grant was not issued by a server of this cluster", nil).
		WithHint("grants come from the metadata servers, with the session")
}

// Prove returns a proof that a session bound to the grant's subtree may read a whole block. The
// proof is good for all sessions with that root whose grants lack SlicesOnly. A block can also hold
// bytes of files outside the subtree, so leaders make such proofs only while a chunk server is too
// old for ProveSlice.
func (g *Grant) Prove(key *trust.Key, id BlockID) []byte { return key.Code(purposeProof, g.proven(id)) }

// Proves reports whether g.Proof is what Prove returns for the block.
func (g *Grant) Proves(key *trust.Key, id BlockID) bool {
	return len(g.Proof) > 0 && key.Checks(purposeProof, g.proven(id), g.Proof)
}

func (g *Grant) proven(id BlockID) []byte {
	b := binary.BigEndian.AppendUint32(nil, g.Owner.Group)
	b = binary.BigEndian.AppendUint64(b, g.Owner.Drive)
	b = binary.BigEndian.AppendUint64(b, g.Root)
	return append(b, id[:]...)
}

// Check checks that the grant is for this cluster, has not expired at now, and carries at least one
// of the bits in rights. It does not check the signature. Its error has kind errs.Refused, and a hint.
func (g *Grant) Check(op string, cluster [16]byte, rights uint8, now time.Time) error {
	switch {
	case g.Cluster != cluster:
		return errs.E(op, errs.Refused, fmt.Sprintf("grant of cluster %x, this is cluster %x", g.Cluster, cluster), nil).
			WithHint("check the addresses of the chunk servers: this one belongs to another cluster")
	case g.Expires != 0 && now.Unix() >= g.Expires:
		return errs.E(op, errs.Refused, fmt.Sprintf("grant expired at %s", time.Unix(g.Expires, 0).UTC().Format(time.RFC3339)), nil).
			WithHint("grants are renewed with the session; compare the clocks of the servers")
	case g.Rights&rights == 0:
		return errs.E(op, errs.Refused, fmt.Sprintf("grant carries rights %#x, needed is one of %#x", g.Rights, rights), nil).
			WithHint("use a token whose mode allows the operation")
	}
	return nil
}

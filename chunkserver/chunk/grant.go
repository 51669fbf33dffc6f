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

// Grant is the capability that every call carries. Metadata servers make it,
// for a session or for themselves, and renew it while the session lives; chunk
// servers check it.
//
// One without a drive is the servers' own and reaches every block. One for a
// session reaches the blocks of its drive; if the session is bound to a subtree,
// only those that it wrote, and those for which the call carries a Proof.
type Grant struct {
	Cluster   [16]byte // cluster id
	Owner     Owner    // the session; Drive 0: a server
	Root      uint64   // inode of the session's subtree; 0 = the whole drive
	Rights    uint8
	Expires   int64  // Unix seconds, 0 = no expiry
	Signature []byte // code of the fields above
	Proof     []byte // that the block asked for lies in the subtree: see ProveSlice; in a Put, see ContentIDsOnly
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

// signed is what Signature covers.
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

// Prove proves that a session bound to the grant's subtree may read a whole block. The
// proof is good for all sessions with that root whose grants lack SlicesOnly. It is
// made only while a chunk server is too old for ProveSlice.
func (g *Grant) Prove(key *trust.Key, id BlockID) []byte { return key.Code(purposeProof, g.proven(id)) }

// Proves reports whether Proof is that of the block.
func (g *Grant) Proves(key *trust.Key, id BlockID) bool {
	return len(g.Proof) > 0 && key.Checks(purposeProof, g.proven(id), g.Proof)
}

func (g *Grant) proven(id BlockID) []byte {
	b := binary.BigEndian.AppendUint32(nil, g.Owner.Group)
	b = binary.BigEndian.AppendUint64(b, g.Owner.Drive)
	b = binary.BigEndian.AppendUint64(b, g.Root)
	return append(b, id[:]...)
}

// Check tells whether the grant is of this cluster, not expired at now, and
// carries one of the rights (their bits or-ed); kind errs.Refused, with a
// hint.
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

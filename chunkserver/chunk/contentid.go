package chunk

import (
	"crypto/sha256"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/wire"
)

// ContentIDsOnly is a bit of Grant.Rights. The grant stores a block only under its ContentID,
// with the salt in Grant.Proof. So its copies are equal, and it cannot take the id of another block.
const ContentIDsOnly uint8 = 16

// ContentID derives a block's id from its data. A random salt keeps equal blocks apart.
func ContentID(owner Owner, salt [16]byte, data []byte) BlockID {
	h := sha256.New()
	h.Write(salt[:])
	h.Write(wire.Marshal(nil, 1, &owner))
	h.Write(data)
	return BlockID(h.Sum(nil))
}

// CheckID returns errs.Refused if the grant may not store a block under its id.
func (g *Grant) CheckID(op string, b *Block) error {
	if g.Rights&ContentIDsOnly == 0 || len(g.Proof) == 16 && b.ID == ContentID(b.Owner, [16]byte(g.Proof), b.Data) {
		return nil
	}
	return errs.E(op, errs.Refused, fmt.Sprintf("the id of block %s does not match its content", b.ID), nil).
		WithHint("upgrade the mount: its token is marked as untrusted")
}

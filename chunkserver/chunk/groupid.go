package chunk

import (
	"crypto/sha256"
	"encoding/binary"
)

// randomBytes is how much of an id ForGroup keeps.
const randomBytes = 11

// ForGroup turns a random id into one that names a Raft group. No other group takes it from an
// untrusted session, so its own can without asking them.
func (id BlockID) ForGroup(group uint32) BlockID {
	sum := sha256.Sum256(id[:randomBytes])
	copy(id[randomBytes:], sum[:])
	binary.BigEndian.PutUint32(id[12:], binary.BigEndian.Uint32(id[12:])^group)
	return id
}

// Group returns the group that was given to ForGroup. For any other id, it is a random number of 40 bits.
func (id BlockID) Group() uint64 {
	plain := id.ForGroup(0)
	return binary.BigEndian.Uint64(id[8:]) ^ binary.BigEndian.Uint64(plain[8:])
}

package chunk

import (
	"crypto/sha256"
	"encoding/binary"
)

// randomBytes is how many bytes of a random id ForGroup keeps.
const randomBytes = 11

// ForGroup turns a random id into an id that names a Raft group. Untrusted sessions store their
// blocks under such ids.
//
// All groups share the chunk servers, and a chunk server holds one block under each id. A modified
// client could therefore publish a block under the id of another group's block, and the two groups
// would then repair and delete each other's data. To rule that out, a leader would have to ask all
// other leaders about each id. If the id names a group, the leader need not ask: every group refuses
// an untrusted session's ids that name another group, so an id that names this group is in use
// nowhere else. (A drive that moves takes its ids along, and the chunk servers protect its blocks.)
//
// The first 11 bytes stay random. The last 5 are the start of their SHA-256, XORed with the group's
// number. For example, if the hash starts with 9c 41 07 e2 50, the id ends with 9c 41 07 e2 53 for
// group 3. The hash keeps the fully random ids of other clients from naming a group, except by a
// rare accident.
func (id BlockID) ForGroup(group uint32) BlockID {
	sum := sha256.Sum256(id[:randomBytes])
	copy(id[randomBytes:], sum[:])
	binary.BigEndian.PutUint32(id[12:], binary.BigEndian.Uint32(id[12:])^group)
	return id
}

// Group returns the group that was given to ForGroup. For an id that ForGroup did not make, it returns
// a random number of 40 bits, which is almost always above the number of any group.
func (id BlockID) Group() uint64 {
	plain := id.ForGroup(0)
	return binary.BigEndian.Uint64(id[8:]) ^ binary.BigEndian.Uint64(plain[8:])
}

package chunk

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/subtle"
	"encoding/binary"

	"agentdrive/internal/trust"
)

// SlicesOnly is a bit of Grant.Rights. It voids the proofs made by Grant.Prove.
const SlicesOnly uint8 = 8

// Slice is a range of a block. A session that is bound to a subtree sees each slice
// that it may read as a block of its own, with the id Alias and the proof ProveSlice.
// It never learns the id of a block that it may read only in part, and its reads,
// read-ahead and caches need not know about ranges.
type Slice struct {
	Block    BlockID
	Off, Len uint32
	// Writer is the drive that wrote the block, if that is not the reader's. Every session
	// needs a proof for such a block, which its drive has from a fork or a merge.
	Writer uint64
}

const (
	purposeSlice = "block slice"
	purposeMask  = "block slice mask"
	purposeAlias = "block slice alias"

	aliasPrefix = "\xffslice"
	sliceBytes  = len(BlockID{}) + 4 + 4 + 8
)

func (s Slice) encode() []byte {
	b := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(s.Block[:], s.Off), s.Len)
	return binary.BigEndian.AppendUint64(b, s.Writer)
}

// Alias returns the id of the slice, which is the same for all sessions and as hard
// to guess as that of a block.
func (s Slice) Alias(key *trust.Key) (id BlockID) {
	copy(id[copy(id[:], aliasPrefix):], key.LastingCode(purposeAlias, s.encode()))
	return id
}

// IsAlias reports whether id has the form of a Slice.Alias. No block may have such
// an id, or a cache would take it for the slice.
func (id BlockID) IsAlias() bool { return bytes.HasPrefix(id[:], []byte(aliasPrefix)) }

// ProveSlice returns the Proof with which sessions of the grant's subtree read a slice:
// a code of the subtree and the slice, then the slice with its block's id encrypted.
func (g *Grant) ProveSlice(key *trust.Key, s Slice) []byte {
	code := key.LastingCode(purposeSlice, append(g.proven(s.Block), s.encode()...))
	s.Block = mask(key, code, s.Block)
	return append(code, s.encode()...)
}

// ProvenSlice returns the slice that Proof names, if it was made for the grant's subtree.
func (g *Grant) ProvenSlice(key *trust.Key) (Slice, bool) {
	if len(g.Proof) != trust.CodeSize+sliceBytes {
		return Slice{}, false
	}
	code, rest := g.Proof[:trust.CodeSize], g.Proof[trust.CodeSize:]
	s := Slice{Block: mask(key, code, BlockID(rest))}
	rest = rest[len(s.Block):]
	s.Off, s.Len, s.Writer = binary.BigEndian.Uint32(rest), binary.BigEndian.Uint32(rest[4:]), binary.BigEndian.Uint64(rest[8:])
	return s, hmac.Equal(key.LastingCode(purposeSlice, append(g.proven(s.Block), s.encode()...)), code)
}

// ClaimedWriter returns the drive whose blocks the grant reads: the Writer in its Proof, or
// else its own. It does not verify the proof, which must come from a metadata server.
func (g *Grant) ClaimedWriter() uint64 {
	if len(g.Proof) != trust.CodeSize+sliceBytes {
		return g.Owner.Drive
	}
	return cmp.Or(binary.BigEndian.Uint64(g.Proof[len(g.Proof)-8:]), g.Owner.Drive)
}

// mask encrypts or decrypts id, with code as a synthetic nonce.
func mask(key *trust.Key, code []byte, id BlockID) BlockID {
	subtle.XORBytes(id[:], id[:], key.LastingCode(purposeMask, code))
	return id
}

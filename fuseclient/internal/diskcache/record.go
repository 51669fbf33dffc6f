package diskcache

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
)

// A record is a page in pieces that are sealed one by one, so that a short read costs
// only the pieces that it touches.
const (
	pieceBytes  = 4096
	overhead    = 12 + 16 // nonce and authentication tag of a piece
	sealedBytes = pieceBytes + overhead
	recordBytes = cache.PageSize / pieceBytes * sealedBytes
)

var (
	le      = binary.LittleEndian
	buffers = sync.Pool{New: func() any { return new([recordBytes]byte) }}
)

// Key names a page of a block. It has no Raft group, because a drive keeps its blocks when it moves.
type Key struct {
	Cluster     [16]byte
	Incarnation [16]byte // a cluster that is formed again gives out the same drive ids
	Drive       uint64   // that wrote the block
	Block       chunk.BlockID
	Page        uint32
}

// derive returns independent values for each purpose.
func (k Key) derive(purpose string) [sha256.Size]byte {
	b := append([]byte("agentdrive disk cache 3 "+purpose), k.Cluster[:]...)
	b = le.AppendUint64(append(b, k.Incarnation[:]...), k.Drive)
	return sha256.Sum256(le.AppendUint32(append(b, k.Block[:]...), k.Page))
}

// tag identifies the page in the index. It is never 0, which marks a free slot.
func (k Key) tag() uint64 {
	sum := k.derive("index")
	return max(le.Uint64(sum[:]), 1)
}

func (k Key) cipher() (cipher.AEAD, error) {
	secret := k.derive("record")
	block, err := aes.NewCipher(secret[:16])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// length returns that of the page in a block of blockLen bytes.
func (k Key) length(blockLen uint32) int {
	return int(min(cache.PageSize, blockLen-k.Page*cache.PageSize))
}

// sealedLen returns the length of the record of n bytes.
func sealedLen(n int) int { return n + (n+pieceBytes-1)/pieceBytes*overhead }

// seal appends the record of a page to dst. Each piece is bound to its number.
func (k Key) seal(dst, page []byte) ([]byte, error) {
	aead, err := k.cipher()
	if err != nil {
		return nil, err
	}
	number := []byte{0}
	for piece := range slices.Chunk(page, pieceBytes) {
		dst = aead.Seal(dst, nil, piece, number)
		number[0]++
	}
	return dst, nil
}

// unseal fills dst with the bytes at off of a page, and reports whether they are authentic.
// pieces are those of its record that hold them, and are overwritten.
func (k Key) unseal(dst, pieces []byte, off int) bool {
	aead, err := k.cipher()
	if err != nil {
		return false
	}
	number, skip := []byte{byte(off / pieceBytes)}, off%pieceBytes
	for piece := range slices.Chunk(pieces, sealedBytes) {
		whole := skip == 0 && len(dst) >= len(piece)-overhead
		into := piece[:0]
		if whole {
			into = dst[:0]
		}
		plain, err := aead.Open(into, nil, piece, number)
		if err != nil {
			return false
		}
		n := len(plain)
		if !whole {
			n = copy(dst, plain[skip:])
		}
		dst, skip = dst[n:], 0
		number[0]++
	}
	return true
}

package chunk

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"

	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
)

// Provisional is a bit of Grant.Rights. What the grant stores is served to others only while its
// group's leader lists that copy, and it stores nothing where the leader lists one already.
// Servers up to release 5fe0fb56 ignore it.
const Provisional uint8 = 32

// NoProvisional is a bit of Grant.Rights for reading shards, which only servers store. It hides even listed provisional copies.
const NoProvisional uint8 = 128

// DigestKey compares copies. No client may see it, or a digest: whoever knows the key can make data with any digest.
type DigestKey [16]byte

// NewDigestKey returns a random key.
func NewDigestKey() (k DigestKey) {
	rand.Read(k[:])
	return k
}

// DigestKey returns the key for a session's blocks. Every server can derive it, so a chunk server
// computes a digest while it has the block in memory.
func (o Owner) DigestKey(cluster *trust.Key) DigestKey {
	return DigestKey(cluster.Code("block digest", wire.Marshal(nil, 1, &o)))
}

// Sum returns the GMAC of data. Two blocks that differ have the same with a probability below 2^-100.
func (k DigestKey) Sum(data []byte) [16]byte {
	block, err := aes.NewCipher(k[:])
	if err != nil {
		panic(err) // the key has a valid size
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		panic(err) // AES has a valid block size
	}
	return [16]byte(gcm.Seal(nil, make([]byte, gcm.NonceSize()), nil, data))
}

// Digest describes one copy of a block. It is zero if the server has no intact copy.
type Digest struct {
	Info
	Sum [16]byte
}

// Package crypt compresses and encrypts data that leaves the cluster, with Zstandard
// and AES-256-GCM. A frame is a random nonce, the encrypted Zstandard frame, and the tag.
package crypt

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"sync"

	"github.com/klauspost/compress/zstd"
)

// maxFrame bounds the content of a frame, in bytes.
const maxFrame = 64 << 20

// Key encrypts the frames of one object.
type Key [32]byte

// NewKey returns a random key.
func NewKey() (k Key) {
	rand.Read(k[:]) // does not fail
	return k
}

// String does not tell the key.
func (Key) String() string { return "(key)" }

// must is for constructors that fail only for invalid constants.
func must[T any](v T, err error) T {
	if err != nil {
		panic("crypt: " + err.Error())
	}
	return v
}

var (
	encoder = sync.OnceValue(func() *zstd.Encoder {
		return must(zstd.NewWriter(nil, zstd.WithEncoderCRC(false), zstd.WithEncoderConcurrency(4), zstd.WithWindowSize(1<<20)))
	})
	decoder = sync.OnceValue(func() *zstd.Decoder { return must(zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxFrame))) })
)

func (k Key) aead() cipher.AEAD { return must(cipher.NewGCMWithRandomNonce(must(aes.NewCipher(k[:])))) }

func position(index int) []byte { return binary.BigEndian.AppendUint64(nil, uint64(index)) }

// Encrypt appends data to dst as the object's frame of the given index.
func (k Key) Encrypt(dst []byte, index int, data []byte) []byte {
	return k.aead().Seal(dst, nil, encoder().EncodeAll(data, nil), position(index))
}

// Decrypt appends the content of a frame to dst, and overwrites the frame. It fails if
// the frame was changed, or was made with another key or index.
func (k Key) Decrypt(dst []byte, index int, frame []byte) ([]byte, error) {
	compressed, err := k.aead().Open(frame[:0], nil, frame, position(index))
	if err != nil {
		return nil, errors.New("fails authentication")
	}
	return decoder().DecodeAll(compressed, dst)
}

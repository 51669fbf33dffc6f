// Package trust is a cluster's secret and what follows from it.
//
// A cluster has one secret, made when it is formed. Whoever holds it is trusted
// with everything: servers, operators, the control plane. From it come
//
//   - an Ed25519 key, the cluster's identity. It signs capability tokens, which
//     anybody can check who knows its public half, and the certificates of TLS;
//   - codes (HMAC-SHA256) that only peers with the secret can make and check,
//     for what servers tell each other through clients.
//
// Each use names its purpose, so that what was signed for one is worth nothing
// for another.
package trust

import (
	"crypto"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"sync/atomic"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// SecretSize is the length of a cluster's secret, bytes.
const SecretSize = 32

// Key is a cluster's secret with what is derived from it. One from Load follows the
// stages of a rotation in its file; any other is immutable. Safe for concurrent use.
// A nil Key is that of somebody who does not hold the secret.
type Key struct {
	ring atomic.Pointer[ring]
	file string       // "": nothing to follow
	due  atomic.Int64 // when to read the file again; see sinceStart

	reread disk.Optional
}

// secret is one secret with what is derived from it.
type secret struct {
	bytes    [SecretSize]byte
	identity ed25519.PrivateKey
	codes    []byte
}

func (s *secret) public() ed25519.PublicKey { return s.identity.Public().(ed25519.PublicKey) }

// ring is the content of a key file. Immutable.
type ring struct {
	active         *secret // signs
	next, previous *secret // are accepted too; see Stage

	// Of a staged rotation.
	endorsements []Endorsement // of each identity by the one before
	lasting      []byte        // see LastingCode

	// Of a Successor.
	replaced []ed25519.PublicKey
	storage  []byte
}

func keyOf(r *ring) *Key {
	k := new(Key)
	k.ring.Store(r)
	return k
}

// New makes the secret of a new cluster.
func New() *Key { return keyOf(&ring{active: newSecret()}) }

func newSecret() *secret {
	var s [SecretSize]byte
	rand.Read(s[:]) // does not fail
	return derive(s)
}

// FromSecret gives the key of a known secret of SecretSize bytes.
func FromSecret(secret []byte) (*Key, error) {
	if len(secret) != SecretSize {
		return nil, errs.E("cluster.key", errs.Invalid, fmt.Sprintf("a cluster's secret has %d bytes, not %d", SecretSize, len(secret)), nil)
	}
	return keyOf(&ring{active: derive([SecretSize]byte(secret))}), nil
}

func derive(s [SecretSize]byte) *secret {
	return &secret{
		bytes:    s,
		identity: ed25519.NewKeyFromSeed(expand(s, "identity")),
		codes:    expand(s, "codes"),
	}
}

// expand makes 32 bytes for one purpose.
func expand(s [SecretSize]byte, purpose string) []byte {
	b, err := hkdf.Key(sha256.New, s[:], nil, "agentdrive 1 "+purpose, 32)
	if err != nil {
		panic("trust: " + err.Error()) // 32 bytes are never too many
	}
	return b
}

// Public is the cluster's identity: what checks its signatures.
func (k *Key) Public() ed25519.PublicKey { return k.current().active.public() }

// Signer signs with the identity what has a form of its own: certificates.
func (k *Key) Signer() crypto.Signer { return k.current().active.identity }

// Sign signs a message for a purpose.
func (k *Key) Sign(purpose string, message []byte) []byte {
	return ed25519.Sign(k.current().active.identity, signed(purpose, message))
}

// Signed reports whether the cluster with this identity signed a message for a
// purpose.
func Signed(by ed25519.PublicKey, purpose string, message, signature []byte) bool {
	return len(by) == ed25519.PublicKeySize && ed25519.Verify(by, signed(purpose, message), signature)
}

func signed(purpose string, message []byte) []byte {
	return append([]byte("agentdrive "+purpose+"\x00"), message...)
}

// CodeSize is the length of a code, bytes.
const CodeSize = 16

// Code proves to other peers with the secret that one of them made the message for this
// purpose.
func (k *Key) Code(purpose string, message []byte) []byte {
	return code(k.current().active.codes, purpose, message)
}

// LastingCode is a Code that stays the same through staged rotations. It is for what
// running mounts and pods keep, and what is worth nothing without a current credential.
func (k *Key) LastingCode(purpose string, message []byte) []byte {
	return code(k.current().lastingCodes(), purpose, message)
}

func code(key []byte, purpose string, message []byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(purpose))
	h.Write([]byte{0})
	h.Write(message)
	return h.Sum(nil)[:CodeSize]
}

// Checks reports whether a code is the message's, by any secret that is held.
func (k *Key) Checks(purpose string, message, claimed []byte) bool {
	r := k.current()
	for _, s := range [...]*secret{r.active, r.next, r.previous} {
		if s != nil && hmac.Equal(code(s.codes, purpose, message), claimed) {
			return true
		}
	}
	return false
}

// String does not tell the secret.
func (k *Key) String() string { return "cluster key " + hex.EncodeToString(k.Public()[:4]) }

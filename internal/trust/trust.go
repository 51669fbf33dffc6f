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
	"errors"
	"fmt"
	"io/fs"
	"os"

	"agentdrive/internal/errs"
)

// SecretSize is the length of a cluster's secret, bytes.
const SecretSize = 32

// Key is a cluster's secret with what is derived from it. Immutable; safe for
// concurrent use. A nil Key is that of somebody who does not hold the secret.
type Key struct {
	secret   [SecretSize]byte
	identity ed25519.PrivateKey
	codes    []byte

	// Of a successor.
	replaced []ed25519.PublicKey
	storage  []byte
}

// New makes the secret of a new cluster.
func New() *Key {
	var s [SecretSize]byte
	rand.Read(s[:]) // does not fail
	return derive(s)
}

// FromSecret gives the key of a known secret of SecretSize bytes.
func FromSecret(secret []byte) (*Key, error) {
	if len(secret) != SecretSize {
		return nil, errs.E("cluster.key", errs.Invalid, fmt.Sprintf("a cluster's secret has %d bytes, not %d", SecretSize, len(secret)), nil)
	}
	return derive([SecretSize]byte(secret)), nil
}

func derive(s [SecretSize]byte) *Key {
	return &Key{
		secret:   s,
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
func (k *Key) Public() ed25519.PublicKey { return k.identity.Public().(ed25519.PublicKey) }

// Signer signs with the identity what has a form of its own: certificates.
func (k *Key) Signer() crypto.Signer { return k.identity }

// Sign signs a message for a purpose.
func (k *Key) Sign(purpose string, message []byte) []byte {
	return ed25519.Sign(k.identity, signed(purpose, message))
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
	h := hmac.New(sha256.New, k.codes)
	h.Write([]byte(purpose))
	h.Write([]byte{0})
	h.Write(message)
	return h.Sum(nil)[:CodeSize]
}

// Checks reports whether code is the message's.
func (k *Key) Checks(purpose string, message, code []byte) bool {
	return hmac.Equal(k.Code(purpose, message), code)
}

// String does not tell the secret.
func (k *Key) String() string { return "cluster key " + hex.EncodeToString(k.Public()[:4]) }

// Text is the content of a key file.
func (k *Key) Text() []byte { return []byte(hex.EncodeToString(k.secret[:]) + "\n" + k.history()) }

// Load reads a key file: the secret in hex, and what a successor inherits. One that other users may read is
// refused. errs.NotExist if there is none.
func Load(path string) (*Key, error) {
	fi, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errs.E("cluster.key", errs.NotExist, "no cluster key at "+path, nil).
			WithHint("copy the file from a server of the cluster, or make one for a new cluster with: agentdrive key " + path)
	}
	if err != nil {
		return nil, errs.E("cluster.key", errs.IO, "", err)
	}
	if fi.Mode().Perm()&0o077 != 0 {
		return nil, errs.E("cluster.key", errs.Access, fmt.Sprintf("%s is open to other users (mode %#o)", path, fi.Mode().Perm()), nil).
			WithHint("chmod 600 " + path)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, errs.E("cluster.key", errs.IO, "", err)
	}
	k, ok := parse(string(b))
	if !ok {
		return nil, errs.E("cluster.key", errs.Corrupt, path+" does not hold a cluster key (64 hex digits)", nil).
			WithHint("copy it again from another server of the cluster")
	}
	return k, nil
}

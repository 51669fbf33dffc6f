package trust

import (
	"crypto/ed25519"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// Successor makes a new key for the same cluster. It holds no earlier secret.
func (k *Key) Successor() *Key {
	next := New()
	next.storage, next.replaced = k.StorageKey(), append(slices.Clone(k.replaced), k.Public())
	return next
}

// Rotated reports whether the key is the successor of another.
func (k *Key) Rotated() bool { return len(k.replaced) > 0 }

// Replaces reports whether the key is a successor, direct or not, of old.
func (k *Key) Replaces(old *Key) bool {
	return slices.ContainsFunc(k.replaced, func(p ed25519.PublicKey) bool { return p.Equal(old.Public()) })
}

// StorageKey encrypts stored secrets. A successor keeps it, so they stay readable.
func (k *Key) StorageKey() []byte {
	if k.storage != nil {
		return k.storage
	}
	return k.Code("workload variables", nil)
}

// history is what follows the secret in the file of a rotated key.
func (k *Key) history() (text string) {
	for _, p := range k.replaced {
		text += fmt.Sprintf("replaces %x\n", []byte(p))
	}
	if k.storage != nil {
		text += fmt.Sprintf("storage %x\n", k.storage)
	}
	return text
}

// parse reads the text of a key file.
func parse(text string) (k *Key, ok bool) {
	words := strings.Fields(strings.TrimPrefix(text, "\ufeff"))
	if len(words)%2 == 0 {
		return nil, false
	}
	secret, err := hex.DecodeString(words[0])
	if err != nil || len(secret) != SecretSize {
		return nil, false
	}
	k = derive([SecretSize]byte(secret))
	for pair := range slices.Chunk(words[1:], 2) {
		switch value, err := hex.DecodeString(pair[1]); {
		case err == nil && pair[0] == "replaces" && len(value) == ed25519.PublicKeySize:
			k.replaced = append(k.replaced, value)
		case err == nil && pair[0] == "storage" && len(value) == CodeSize:
			k.storage = value
		default:
			return nil, false
		}
	}
	return k, k.Rotated() == (k.storage != nil)
}

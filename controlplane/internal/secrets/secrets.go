// Package secrets encrypts the variables and credentials that services store. A value
// is bound to its workspace and name, so it cannot be moved to another.
package secrets

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/base64"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

// Mask replaces a secret in answers. Sent back, it means "keep the stored value".
const Mask = "********"

// Vault treats every variable as a secret, because bl does not mark those from .env.
type Vault struct{ aead cipher.AEAD }

// New derives the key from secret.
func New(secret []byte) (Vault, error) {
	key := sha256.Sum256(secret)
	block, err := aes.NewCipher(key[:])
	if err != nil {
		return Vault{}, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	return Vault{aead}, err
}

// Open decrypts the result of Seal or Encrypt.
func (v Vault) Open(workspace string, e manifest.Variable) (string, error) {
	data, err := base64.StdEncoding.DecodeString(e.Value)
	if err == nil {
		data, err = v.aead.Open(nil, nil, data, []byte(workspace+"/"+e.Name))
	}
	if err != nil {
		return "", errs.E("", errs.Invalid, "cannot decrypt variable "+e.Name+" with this cluster key; deploy again", err)
	}
	return string(data), nil
}

// Seal encrypts e. A masked or unchanged value keeps its stored form.
func (v Vault) Seal(workspace string, e manifest.Variable, stored []manifest.Variable) (manifest.Variable, error) {
	if i := slices.IndexFunc(stored, func(s manifest.Variable) bool { return s.Name == e.Name }); i >= 0 {
		old, err := v.Open(workspace, stored[i])
		if e.Value == Mask || err == nil && old == e.Value {
			return stored[i], nil
		}
	}
	if e.Value == Mask {
		return e, errs.E("", errs.Invalid, "secret "+e.Name+" is masked and has no stored value; send its value", nil)
	}
	e.Value = v.Encrypt(workspace, e.Name, e.Value)
	return e, nil
}

// Encrypt returns the stored form of a value.
func (v Vault) Encrypt(workspace, name, value string) string {
	return base64.StdEncoding.EncodeToString(v.aead.Seal(nil, nil, []byte(value), []byte(workspace+"/"+name)))
}

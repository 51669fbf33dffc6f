package serving

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/base64"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/manifest"
)

const mask = "********"

// vault treats every variable as a secret, because bl does not mark those from .env.
type vault struct{ aead cipher.AEAD }

func newVault(secret []byte) (vault, error) {
	key := sha256.Sum256(secret)
	block, err := aes.NewCipher(key[:])
	if err != nil {
		return vault{}, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	return vault{aead}, err
}

func (v vault) open(workspace string, e manifest.Variable) (string, error) {
	data, err := base64.StdEncoding.DecodeString(e.Value)
	if err == nil {
		data, err = v.aead.Open(nil, nil, data, []byte(workspace+"/"+e.Name))
	}
	if err != nil {
		return "", errs.E("", errs.Invalid, "cannot decrypt variable "+e.Name+" with this cluster key; deploy again", err)
	}
	return string(data), nil
}

// seal encrypts e. A masked or unchanged value keeps its stored form.
func (v vault) seal(workspace string, e manifest.Variable, stored []manifest.Variable) (manifest.Variable, error) {
	if i := slices.IndexFunc(stored, func(s manifest.Variable) bool { return s.Name == e.Name }); i >= 0 {
		old, err := v.open(workspace, stored[i])
		if e.Value == mask || err == nil && old == e.Value {
			return stored[i], nil
		}
	}
	if e.Value == mask {
		return e, invalid("secret %s is masked and has no stored value; send its value", e.Name)
	}
	e.Value = v.encrypt(workspace, e.Name, e.Value)
	return e, nil
}

func (v vault) encrypt(workspace, name, value string) string {
	return base64.StdEncoding.EncodeToString(v.aead.Seal(nil, nil, []byte(value), []byte(workspace+"/"+name)))
}

package backup

import (
	"crypto/hmac"
	"fmt"
	"os"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

// Key is a cluster key, or another made by `agentdrive key`. Its predecessors and
// successors open the same backups.
type Key struct {
	Secret *trust.Key
	File   string // its absolute path, if known
}

// Encryption says which destinations get encrypted backups. One that already has some never gets others.
type Encryption uint8

// The choices.
const (
	EncryptAsBefore Encryption = iota // only those that already have some
	EncryptIfNew                      // also those without a finished backup
	EncryptAlways
	EncryptNever // fail rather than encrypt
)

// Encrypted reports whether the backup needs a key.
func (m *Manifest) Encrypted() bool { return m.Format >= encryptedFormat }

// OpensWith reports whether the backup is encrypted with key, which may be nil.
func (m *Manifest) OpensWith(key *trust.Key) bool {
	return key != nil && newCodec(key).keyID == m.KeyID
}

// MadeWith reports whether a holder of key wrote the manifest, and so the metadata.
func (m *Manifest) MadeWith(key *trust.Key) bool {
	return hmac.Equal([]byte(m.MAC), []byte(newCodec(key).mac(m)))
}

// OriginalKey returns the backup's key if this host has it in the file that the backup was made with.
func (m *Manifest) OriginalKey() (Key, bool) {
	if info, err := os.Stat(m.KeyFile); err != nil || !info.Mode().IsRegular() || info.Size() == 0 || info.Size() > 1<<20 {
		return Key{}, false
	}
	secret, err := trust.Load(m.KeyFile)
	if err != nil || !m.OpensWith(secret) {
		return Key{}, false
	}
	return Key{secret, m.KeyFile}, true
}

// chooseCodec decides how to add a backup to the earlier ones.
func (r *Repository) chooseCodec(earlier []Entry, key *trust.Key) (codec, error) {
	encrypted := slices.ContainsFunc(earlier, func(e Entry) bool { return e.encrypted })
	used := slices.ContainsFunc(earlier, func(e Entry) bool { return e.State != incomplete })
	switch {
	case encrypted && r.Encryption == EncryptNever:
		return codec{}, errs.E("", errs.Usage, r.location+" holds encrypted backups", nil).WithHint("leave out --no-encryption, or choose a new destination")
	case encrypted, r.Encryption == EncryptAlways, r.Encryption == EncryptIfNew && !used:
		return newCodec(key), nil
	}
	return codec{}, nil
}

// unlock returns the codec of a backup, and authenticates its manifest. key may be nil.
func (m *Manifest) unlock(key *trust.Key) (codec, error) {
	if !m.Encrypted() {
		return codec{}, nil
	}
	if !m.OpensWith(key) {
		text := "backup " + m.ID + " is encrypted"
		if key != nil {
			text += " with another key"
		}
		hint := "pass --backup-key FILE with a copy of the key that it was made with, from before or after any rotation"
		if m.KeyFile != "" {
			hint += fmt.Sprintf("; that was %.300q", m.KeyFile)
		}
		return codec{}, errs.E("", errs.Refused, text, nil).WithHint(hint)
	}
	if !m.MadeWith(key) {
		return codec{}, damaged(manifestName(m.ID), "fails authentication")
	}
	return newCodec(key), nil
}

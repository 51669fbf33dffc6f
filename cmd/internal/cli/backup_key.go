package cli

import (
	"cmp"
	"path/filepath"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/backup"
)

func loadBackupKey(file string) (key backup.Key, err error) {
	if key.File, err = filepath.Abs(file); err == nil {
		key.Secret, err = trust.Load(file)
	}
	if errs.Is(err, errs.NotExist) {
		err = errs.E("", errs.NotExist, "no key at "+file, nil).WithHint("give --backup-key a copy of the cluster key, or a file made by `agentdrive key`")
	}
	return key, err
}

// setKey chooses the key of a new backup.
func (o *backupOptions) setKey(in *Input, r *backup.Repository) (err error) {
	switch {
	case o.keyGiven && o.noEncryption:
		return usage("--backup-key cannot be combined with --no-encryption")
	case o.keyGiven:
		r.Encryption = backup.EncryptAlways
		r.Key, err = loadBackupKey(o.key)
	case o.noEncryption:
		r.Encryption = backup.EncryptNever
	default:
		r.Encryption = backup.EncryptIfNew
		d, _ := dataDir(in) // if it is needed, the cluster key has been read from it
		r.Key.File, err = filepath.Abs(cmp.Or(in.key, d.KeyFile()))
	}
	return err
}

// findKey looks for the key of a backup. The repository reports a wrong or missing one.
func (o *restoreOptions) findKey(a *App, in *Input, m *backup.Manifest) (backup.Key, error) {
	switch {
	case o.keyGiven && !m.Encrypted():
		return backup.Key{}, usage("backup %s is not encrypted, so no key can show who made it", m.ID).WithHint("if you expect that, leave out --backup-key")
	case o.keyGiven:
		return loadBackupKey(o.key)
	case !m.Encrypted():
		return backup.Key{}, nil
	}
	if secret, err := clusterKey(in); err == nil && m.OpensWith(secret) {
		return backup.Key{Secret: secret}, nil
	}
	key, found := m.OriginalKey()
	if found {
		a.note("decrypting with %s; on another host, pass a copy of it with --backup-key", key.File)
	}
	return key, nil
}

//go:build linux

package backupcmd

import (
	"cmp"
	"os"
	"path/filepath"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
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
func (o *backupOptions) setKey(in *cli.Input, r *backup.Repository) (err error) {
	switch {
	case o.keyGiven && o.noEncryption:
		return cli.Usage("--backup-key cannot be combined with --no-encryption")
	case o.keyGiven:
		r.Encryption = backup.EncryptAlways
		r.Key, err = loadBackupKey(o.key)
	case o.noEncryption:
		r.Encryption = backup.EncryptNever
	default:
		d, _ := cli.DataDir(in) // if it is needed, the cluster key has been read from it
		r.Key.File, err = filepath.Abs(cmp.Or(in.Key, d.KeyFile()))
		if o.generatedKey = o.generatedKey || inDataDir(r.Key.File); !o.generatedKey {
			r.Encryption = backup.EncryptIfNew
		}
	}
	return err
}

// inDataDir reports whether a key file is the one that `up` keeps, and so is lost with the cluster.
func inDataDir(file string) bool {
	if real, err := filepath.EvalSymlinks(file); err == nil {
		file = real
	}
	d := cluster.Dir(filepath.Dir(file))
	_, err := os.Stat(d.ConfigFile())
	return err == nil && file == d.KeyFile()
}

// findKey looks for the key of a backup. The repository reports a wrong or missing one.
func (o *restoreOptions) findKey(a *cli.App, in *cli.Input, m *backup.Manifest) (backup.Key, error) {
	switch {
	case o.keyGiven && !m.Encrypted():
		return backup.Key{}, o.authenticatePlain(a, m)
	case o.keyGiven:
		return loadBackupKey(o.key)
	case !m.Encrypted():
		return backup.Key{}, nil
	}
	if secret, err := cli.ClusterKey(in); err == nil && m.OpensWith(secret) {
		return backup.Key{Secret: secret}, nil
	}
	key, found := m.OriginalKey()
	if found {
		a.Note("decrypting with %s; on another host, pass a copy of it with --backup-key", key.File)
	}
	return key, nil
}

// authenticatePlain lets --backup-key name the cluster key of a backup that is not encrypted.
func (o *restoreOptions) authenticatePlain(a *cli.App, m *backup.Manifest) error {
	key, err := loadBackupKey(o.key)
	if err != nil {
		return err
	}
	if !m.MadeWith(key.Secret) {
		return cli.Usage("backup %s is not encrypted, and nothing shows that it was made with this key", m.ID).WithHint("if you expect that, leave out --backup-key")
	}
	a.Note("agentdrive: warning: backup %s is not encrypted; the key authenticates its metadata, but not its blocks", m.ID)
	return nil
}

package cluster

import (
	"errors"
	"io/fs"
	"os"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

// MakeKey writes the key of a new cluster to a file that does not exist yet:
// errs.Exist.
func MakeKey(file string) error { return WriteKey(file, trust.New()) }

// WriteKey is MakeKey for a given key.
func WriteKey(file string, key *trust.Key) error {
	if _, err := os.Lstat(file); !errors.Is(err, fs.ErrNotExist) {
		return errs.E("cluster.key", errs.Exist, file+" exists", err).
			WithHint("keep it; to rotate the key, write another file with `agentdrive key NEW --replaces OLD`")
	}
	return atomicfile.Write(file, key.Text())
}

// ServerKey gives the key of a server: that of the file, a copy of which is kept
// in the server's directory, or the copy when no file is named.
func ServerKey(c ServerConfig) (*trust.Key, error) {
	own := Dir(c.Data).KeyFile()
	kept, err := trust.Load(own)
	if err != nil && !errs.Is(err, errs.NotExist) {
		return nil, err
	}
	if c.KeyFile == "" {
		if kept == nil {
			return nil, errs.E("server.key", errs.Refused, "a server requires the cluster key to authenticate clients and peers", nil).
				WithHint("create one with `agentdrive key FILE`, copy it to every host, and pass it with --key FILE")
		}
		return kept, nil
	}
	key, err := trust.Load(c.KeyFile)
	switch {
	case err != nil:
		return nil, err
	case kept == nil || key.Replaces(kept):
		if err := os.MkdirAll(c.Data, 0o755); err != nil {
			return nil, errs.E("server.key", errs.IO, c.Data, err)
		}
		return key, atomicfile.Write(own, key.Text())
	case kept.Replaces(key):
		return nil, errs.E("server.key", errs.Mismatch, "the key in "+c.KeyFile+" has been replaced", nil).
			WithHint("use the new key, of which " + own + " is a copy")
	case !kept.Public().Equal(key.Public()):
		return nil, errs.E("server.key", errs.Mismatch, c.Data+" belongs to a cluster whose key differs from "+c.KeyFile, nil).
			WithHint("start it with the key of its own cluster, or on an empty --data directory")
	}
	return key, nil
}

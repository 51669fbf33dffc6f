package cluster

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/atomicfile"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/internal/trust"
)

// MakeKey writes the key of a new cluster to a file that does not exist yet:
// errs.Exist.
func MakeKey(file string) error { return WriteKey(file, trust.New()) }

// WriteKey is MakeKey for a given key.
func WriteKey(file string, key *trust.Key) error {
	if _, err := os.Lstat(file); !errors.Is(err, fs.ErrNotExist) {
		return errs.E("cluster.key", errs.Exist, file+" exists", err).
			WithHint("keep it; to rotate the key, run `agentdrive cluster rotate-key`")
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
	case kept == nil || key.Replaces(kept) || key.Holds(kept.Public()) && !kept.Replaces(key):
		if kept != nil && bytes.Equal(kept.Text(), key.Text()) {
			return key, nil
		}
		if err := os.MkdirAll(c.Data, 0o755); err != nil {
			return nil, errs.E("server.key", errs.IO, c.Data, err)
		}
		return key, atomicfile.Write(own, key.Text())
	case kept.Replaces(key):
		return nil, errs.E("server.key", errs.Mismatch, "the key in "+c.KeyFile+" has been replaced", nil).
			WithHint("use the new key, of which " + own + " is a copy")
	}
	return nil, errs.E("server.key", errs.Mismatch, c.Data+" belongs to a cluster whose key differs from "+c.KeyFile, nil).
		WithHint("start it with the key of its own cluster, or on an empty --data directory")
}

// KeepKeyCopy has the copy in a server's directory follow a staged rotation, until ctx ends.
// The server would otherwise accept the old key again at its next start.
func KeepKeyCopy(ctx context.Context, c ServerConfig) {
	key, err := trust.Load(c.KeyFile)
	if err != nil {
		return // there is only the copy, or the server does not start
	}
	for changed, running := key.Changed(), true; running; {
		running = retry.Sleep(ctx, clock.UntilTick(time.Now(), time.Second)) == nil
		next := key.Changed()
		if changed() {
			if _, err := ServerKey(c); err == nil {
				changed = next
			}
		}
	}
}

// ReplaceKey writes a key into an existing file, which keeps its owner.
func ReplaceKey(file string, key *trust.Key) error {
	file, err := filepath.EvalSymlinks(file)
	if err != nil {
		return errs.E("cluster.key", errs.IO, "", err)
	}
	var before unix.Stat_t
	if err := unix.Stat(file, &before); err != nil {
		return errs.E("cluster.key", errs.IO, file, err)
	}
	if err := atomicfile.Write(file, key.Text()); err != nil {
		return err
	}
	if os.Geteuid() == int(before.Uid) {
		return nil
	}
	return os.Chown(file, int(before.Uid), int(before.Gid))
}

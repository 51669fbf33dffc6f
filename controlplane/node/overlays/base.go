package overlays

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/controlplane/node"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/errs"
)

// A base is mounted at DIR/bases/KEY.RANDOM. Each mount has a new name, so a sandbox's link also tells whether
// the mount below its overlay is still served.

func keyOf(dir string) string { return strings.TrimSuffix(filepath.Base(dir), filepath.Ext(dir)) }

// nameOf is the name of a base at the mount daemon.
func nameOf(dir string) string { return "overlay-" + filepath.Base(dir) }

// listLimit bounds the wait for the mount daemon's list.
const listLimit = 5 * time.Second

// servedBases returns the keys of the working bases, by mount point.
func (m *Manager) servedBases(ctx context.Context) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, listLimit)
	defer cancel()
	all, err := m.Mounter.List(ctx)
	keys := map[string]string{}
	for _, s := range all {
		if s.Lower && !s.Over && s.State != mounter.Detached && isMounted(s.At) {
			keys[s.At] = keyOf(s.At)
		}
	}
	return keys, err
}

// useBase links a sandbox to a mount of its base, and makes that mount unless another sandbox has.
func (m *Manager) useBase(ctx context.Context, id string, b node.OverlayBase) error {
	unlock, err := m.bases.Lock(ctx, b.Key)
	if err != nil {
		return err
	}
	defer unlock()
	served, err := m.servedBases(ctx)
	if err != nil {
		return err
	}
	if dir, err := os.Readlink(m.path(id, baseLink)); err == nil && served[dir] != "" {
		return nil
	}
	if err := m.unlinkBase(ctx, id); err != nil {
		return err
	}
	for dir, key := range served {
		if key == b.Key {
			return os.Symlink(dir, m.path(id, baseLink))
		}
	}
	dir := filepath.Join(m.Dir, "bases", b.Key+"."+strings.ToLower(rand.Text()[:8]))
	if err := os.Symlink(dir, m.path(id, baseLink)); err != nil { // first, so that no crash leaves a mount without a user
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	err = m.Mounter.MountLower(ctx, mounter.Mount{Sandbox: nameOf(dir), At: dir, Drive: b.Drive, Path: b.Path, ACL: b.HasXattrs, NoXattrs: !b.HasXattrs}, b.Token)
	if errs.Is(err, errs.NotExist) || errs.Is(err, errs.NotDir) { // the first would be taken for a missing image
		return errs.Invalidf("%s has no directory %s for the overlay; create the directory, or choose another", b.Drive, b.Path)
	}
	return err
}

func (m *Manager) releaseBase(ctx context.Context, id string) error {
	dir, err := os.Readlink(m.path(id, baseLink))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	unlock, err := m.bases.Lock(ctx, keyOf(dir))
	if err != nil {
		return err
	}
	defer unlock()
	return m.unlinkBase(ctx, id)
}

// releaseLimit bounds the wait for the end of a base's session. The session has nothing to flush, and ends by itself later.
const releaseLimit = 2 * time.Second

// unlinkBase unmounts a base whose last user is this sandbox. The caller has the lock of the base's key.
func (m *Manager) unlinkBase(ctx context.Context, id string) error {
	link := m.path(id, baseLink)
	dir, err := os.Readlink(link)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	sandboxes, err := os.ReadDir(m.path(""))
	if err != nil {
		return err
	}
	for _, other := range sandboxes {
		if target, _ := os.Readlink(m.path(other.Name(), baseLink)); target == dir && other.Name() != id {
			return os.Remove(link)
		}
	}
	if err := unmount(dir); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, releaseLimit)
	defer cancel()
	_ = m.Mounter.Release(ctx, nameOf(dir), 0) // so that the snapshot can be deleted at once
	return os.Remove(link)
}

const (
	warmLimit   = time.Minute // a start may take two
	warmReaders = 16
)

// warm reads a base into the kernel's caches, as far as warmLimit allows. The sandbox sees any error again.
func warm(ctx context.Context, base string) {
	ctx, cancel := context.WithTimeout(ctx, warmLimit)
	defer cancel()
	var readers errgroup.Group
	readers.SetLimit(warmReaders)
	_ = filepath.WalkDir(base+"/", func(name string, entry fs.DirEntry, err error) error {
		if err == nil {
			readers.Go(func() error { return readAll(ctx, name, entry) })
		}
		return ctx.Err()
	})
	_ = readers.Wait()
}

func readAll(ctx context.Context, name string, entry fs.DirEntry) error {
	if !entry.Type().IsRegular() {
		_, err := entry.Info()
		return err
	}
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	for err == nil && ctx.Err() == nil {
		_, err = io.CopyN(io.Discard, f, 1<<20)
	}
	return err
}

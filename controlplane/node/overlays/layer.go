package overlays

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/fold"
	"agentdrive/controlplane/node/internal/layer"
	"agentdrive/internal/errs"
)

// The names in a layer. Its files have the owners that the drive stores.
const (
	upperName = "upper"
	workName  = "work"
	idName    = "id" // see node.Folded.Layer
)

func errNoLayer() error {
	return errs.E("", errs.NotExist, "the host does not have the overlay's changes", nil)
}

// createLayer makes a complete layer or none, unless the sandbox has one.
func (m *Manager) createLayer(ctx context.Context, id string, o node.Overlay) error {
	dir, err := os.Readlink(m.path(id, layerLink))
	if err != nil {
		return err
	}
	if _, err := os.Stat(dir); err == nil {
		return fold.Forget(dir) // a crash may have lost contents, but kept their times
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	next := dir + ".new"
	if err := errors.Join(os.RemoveAll(next), os.Mkdir(next, 0o700)); err != nil {
		return err
	}
	if o.Restore != nil {
		err = o.Restore(ctx, func(r io.Reader) error { return layer.Restore(ctx, r, next, 0) })
		// The index names its upper directory by a file handle. overlayfs refuses another, and adds a missing one.
		_ = unix.Removexattr(filepath.Join(next, workName, "index"), "trusted.overlay.upper")
	} else {
		err = errors.Join(layer.CopyEmpty(m.path(id, baseLink), filepath.Join(next, upperName)),
			os.Mkdir(filepath.Join(next, workName), 0o700), os.Symlink(rand.Text(), filepath.Join(next, idName)))
	}
	if err != nil {
		return err
	}
	return os.Rename(next, dir)
}

// Save writes the layer of a paused sandbox, for node.Overlay.Restore.
func (m *Manager) Save(ctx context.Context, id string, w io.Writer) error {
	if err := m.checkDisk(id); err != nil {
		return err
	}
	return layer.Write(ctx, w, m.path(id, layerLink), 0)
}

// checkDisk refuses a layer whose files may have lost data.
func (m *Manager) checkDisk(id string) error {
	if m.diskHasFailed(id) {
		return errs.E("", errs.Busy, "the host's disk has refused a write of the overlay", nil).WithHint("free some space on the host; the sandbox then restarts")
	}
	return nil
}

// Changed implements node.OverlayAgent.OverlayChanged. What it cannot read counts as changed.
func (m *Manager) Changed(id string, since time.Time) bool {
	if _, err := os.Lstat(m.path(id, layerLink)); errors.Is(err, fs.ErrNotExist) {
		return false
	}
	upper, changed := m.path(id, layerLink, upperName), errors.New("changed")
	return nil != filepath.WalkDir(upper, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == upper && since.IsZero() {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		at := time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
		if name == upper { // each mount changes its ctime
			at = info.ModTime()
		}
		if !at.Before(since) {
			return changed
		}
		return nil
	})
}

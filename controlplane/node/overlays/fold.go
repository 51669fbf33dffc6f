package overlays

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/fold"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// closeLimit bounds the wait for the end of a fold's sessions, which expire otherwise.
const closeLimit = 5 * time.Second

// Fold writes a layer into a staging fork. The sandbox is paused, or does not run. volume is as for Prepare.
func (m *Manager) Fold(ctx context.Context, id, volume string, f node.Fold) (out node.Folded, err error) {
	mounted, err := m.openLayer(ctx, id, volume)
	if mounted {
		defer func() { err = errors.Join(err, m.closeLayer(id)) }()
	}
	if err != nil {
		return out, err
	}
	if out.Layer, err = os.Readlink(m.path(id, layerLink, idName)); errors.Is(err, fs.ErrNotExist) {
		return out, errNoLayer()
	} else if err != nil {
		return out, err
	}
	if f.Layer != "" && f.Layer != out.Layer {
		return out, errs.E("", errs.NotExist, "the overlay has lost its changes since the last commit", nil).WithHint("commit to a new fork (--as)")
	}
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now); err != nil {
		return out, err
	}
	job := fold.Job{Root: f.Base.Path, Path: f.Path, Exclude: f.Exclude, Gitignore: f.Gitignore}
	if job.Layer, err = os.Readlink(m.path(id, layerLink)); err != nil {
		return out, err
	}
	if err := commitJournal(job.Layer); err != nil {
		return out, err
	}
	if job.Base, err = m.openSession(ctx, f.Base, f.Base.Token, meta.ReadOnly); err != nil {
		return out, err
	}
	defer closeSession(job.Base)
	if job.Stage, err = m.openSession(ctx, f.Base, f.StageToken, meta.ReadWrite); err != nil {
		return out, err
	}
	defer closeSession(job.Stage)
	result, err := fold.Run(ctx, job)
	out.At, out.Skipped, out.OpenForWriting = time.Unix(now.Unix()).UTC(), result.Skipped, result.OpenForWriting
	return out, errors.Join(err, m.checkDisk(id))
}

// commitJournal makes all names and attributes on the ext4 of a directory durable, so that no power cut puts
// a layer behind its staging fork. Unlike syncfs, it does not wait for the contents of a new node_modules.
func commitJournal(name string) error {
	dir, err := os.Open(name)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Chmod(0o700); err != nil { // joins the running transaction
		return err
	}
	return dir.Sync()
}

func (m *Manager) openSession(ctx context.Context, b node.OverlayBase, token string, mode meta.MountMode) (*fuseclient.Client, error) {
	return fuseclient.Open(ctx, fuseclient.Config{
		Link: m.Link, Token: token, Drive: b.Drive, Path: b.Path, Mode: mode, Dir: "commit", Log: slog.New(slog.DiscardHandler),
	})
}

func closeSession(c *fuseclient.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), closeLimit)
	defer cancel()
	_ = c.Close(ctx) // the fold has synced, or has failed
}

package attach

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"agentdrive/fuseclient"
	"agentdrive/internal/atomicfile"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// start starts the daemon for a request: without the cluster key, if the servers and
// the launcher's program allow that.
func (h *Host) start(ctx context.Context, r Request) error {
	arg, err := json.Marshal(r)
	if err != nil {
		return err
	}
	daemon := h.Daemon
	delegate, err := h.canDelegate(ctx)
	if err != nil {
		return err
	}
	if !delegate {
		daemon.Args = append(slices.Clone(daemon.Args), string(arg))
		_, err := background.Start(ctx, daemon)
		return err
	}
	daemon.Args, daemon.Env = append(slices.Clone(h.KeylessArgs), string(arg)), withoutKey(daemon.Env)
	a, err := h.delegate(ctx, r)
	if err == nil {
		_, err = background.Start(ctx, daemon)
	}
	if err != nil && a != nil {
		h.abandon(ctx, *a)
	}
	return err
}

func (h *Host) canDelegate(ctx context.Context) (bool, error) {
	if h.KeylessArgs == nil || h.Catalog == nil {
		return false, nil
	}
	if level, err := background.LauncherLevel(ctx, h.Daemon.Launcher); err != nil || level < background.LevelKeylessVolumes {
		return false, err
	}
	return h.Catalog.CanDelegate(ctx)
}

func withoutKey(env []string) []string {
	if env == nil {
		env = os.Environ()
	}
	return slices.DeleteFunc(slices.Clone(env), func(v string) bool { return strings.HasPrefix(v, "AGENTDRIVE_KEY=") })
}

// delegate acquires the volume for a daemon, and stores its token. It returns the
// attachment once that is saved, also with an error.
func (h *Host) delegate(ctx context.Context, r Request) (*Attachment, error) {
	if err := r.checkCaller(); err != nil {
		return nil, err
	}
	lock, err := h.lock(ctx, r, r.Steal)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	a, err := h.prepare(ctx, r)
	if err == nil {
		err = h.save(a)
	}
	if err != nil {
		return nil, err
	}
	token, err := h.Catalog.Delegate(ctx, r.Ref, a.openOptions())
	if err != nil {
		return &a, err
	}
	return &a, atomicfile.Write(h.file(r.Ref, ".token"), []byte(token))
}

// abandon releases a volume whose daemon did not start. If it cannot, the next attach
// or detach does.
func (h *Host) abandon(ctx context.Context, a Attachment) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), forceTimeout)
	defer cancel()
	lock, err := lockfile.Wait(ctx, h.file(a.Ref, ".lock"))
	if err != nil {
		return
	}
	defer lock.Close()
	if now, err := h.Get(a.Ref); err == nil && now.Token == a.Token {
		_ = h.cleanUp(ctx, a.Ref) // the caller reports why the daemon failed
	}
}

// prepare removes the remains of an earlier attachment, and returns a new one. The
// caller holds the volume's lock.
func (h *Host) prepare(ctx context.Context, r Request) (Attachment, error) {
	if err := h.cleanUp(ctx, r.Ref); err != nil {
		return Attachment{}, err
	}
	return Attachment{Request: r, Token: volumes.NewToken()}, r.checkTarget()
}

// HolderToken returns the volumes.Config.Token for Serve: that of the previous daemon
// after a takeover, and otherwise the one that Attach has stored. errs.NotExist: there is none.
func (h *Host) HolderToken(ref volumes.Ref) (string, error) {
	if err := ref.Check(); err != nil {
		return "", err
	}
	if token, err := fuseclient.HeldToken(h.Holder.Scope("volume")); token != "" || err != nil {
		return token, err
	}
	token, err := os.ReadFile(h.file(ref, ".token"))
	if errors.Is(err, fs.ErrNotExist) {
		return "", errDetachedMeanwhile(ref)
	}
	return string(token), err
}

func errDetachedMeanwhile(ref volumes.Ref) error {
	return errs.E("", errs.NotExist, "volume "+ref.Name+" was detached while its daemon was starting", nil)
}

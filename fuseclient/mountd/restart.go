//go:build linux

package mountd

import (
	"context"

	"agentdrive/internal/daemon"
	"agentdrive/internal/errs"
	"agentdrive/internal/fusetransport"
)

// HeldMount is the keeper's scope for what a ServeFunc keeps.
const HeldMount = "mount"

// Restart replaces the daemon of the mount on dir by one that runs program.
func (r Registry) Restart(ctx context.Context, dir, program string) error {
	return r.files(Key(dir)).Restart(ctx, program)
}

func (r Registry) files(key string) daemon.Files { return daemon.FilesAt(r.file(key, ".")) }

func (d *server) restart(ctx context.Context, replace func() error) error {
	if d.cfg.Keeper != nil && !fusetransport.Kept(d.cfg.Keeper.Scope(HeldMount)) {
		return errs.E("restart", errs.Unsupported, "open files would fail, because this kernel is older than Linux 6.9, or an earlier release mounted the drive over io_uring", nil).
			WithHint("unmount it and mount it again")
	}
	d.unmountMu.Lock()
	defer d.unmountMu.Unlock()
	if err := d.fs.Flush(ctx); err != nil { // less is at stake if the new program fails
		return err
	}
	return replace()
}

// aliveFor is alive before an unmount. Mode Force first ends a takeover that waits.
func (r Registry) aliveFor(ctx context.Context, key string, mode Mode) (bool, error) {
	if mode == Force {
		if err := r.files(key).Abandon(ctx); err != nil {
			return false, err
		}
	}
	return r.alive(key)
}

package mountd

import (
	"context"
	"encoding/json"

	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/internal/fusetransport"
)

// HeldMount is the holder's scope for what a ServeFunc keeps.
const HeldMount = "mount"

// Restart replaces the daemon of the mount on dir by one that runs program.
func (r Registry) Restart(ctx context.Context, dir, program string) error {
	return keeper.RequestRestart(ctx, r.file(Key(dir), ".sock"), r.file(Key(dir), ".lock"), program)
}

func (d *daemon) restart(ctx context.Context, args json.RawMessage) error {
	var program string
	if err := json.Unmarshal(args, &program); err != nil {
		return errs.E("restart", errs.Invalid, "", err)
	}
	if d.cfg.Holder != nil && !fusetransport.Kept(d.cfg.Holder.Scope(HeldMount)) {
		return errs.E("restart", errs.Unsupported, "open files would fail, because the mount uses io_uring or this kernel is older than Linux 6.9", nil).
			WithHint("unmount it and mount it again")
	}
	d.turn.Lock()
	defer d.turn.Unlock()
	if err := d.fs.Flush(ctx); err != nil { // less is at stake if the new program fails
		return err
	}
	return d.cfg.Holder.Restart(program)
}

// aliveFor is alive before an unmount. Mode Force first ends a takeover that waits.
func (r Registry) aliveFor(ctx context.Context, key string, mode Mode) (bool, error) {
	if mode == Force {
		if err := keeper.Abandon(ctx, r.file(key, ".sock"), r.file(key, ".lock")); err != nil {
			return false, err
		}
	}
	return r.alive(key)
}

package holder

import (
	"context"
	"fmt"
	"os"
	"time"

	"agentdrive/internal/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/lockfile"
)

// RequestRestart sends the control operation "restart", upon which a daemon calls
// Link.Restart. It returns when a daemon that runs program answers on the socket.
func RequestRestart(ctx context.Context, socket, lock, program string) error {
	const op = "restart"
	want, err := os.Stat(program)
	if err != nil {
		return err
	}
	old, _, err := lockfile.Held(lock)
	if err != nil {
		return err
	}
	if err := ctl.Call(ctx, socket, op, program, nil); !errs.Is(err, errs.Unavailable) {
		return errs.E("", errs.Other, "", err)
	}
	for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
		pid, held, err := lockfile.Held(lock)
		if err != nil || !held {
			return errs.E(op, errs.Other, "no daemon took over", err).WithHint("see `agentdrive logs`")
		}
		// Any reply shows that it is serving.
		if pid == old || pid == 0 || errs.Is(ctl.Call(ctx, socket, "ping", nil, nil), errs.Unavailable) {
			continue
		}
		if got, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid)); err != nil || !os.SameFile(got, want) {
			return errs.E(op, errs.Other, program+" could not take over; the previous program is serving again", err).WithHint("see `agentdrive logs`")
		}
		return nil
	}
	return errs.E(op, errs.Timeout, "the new daemon is not serving yet", ctx.Err())
}

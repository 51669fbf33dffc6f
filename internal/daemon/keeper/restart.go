package keeper

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

// RequestRestart sends the control operation "restart", upon which a daemon calls
// Link.Restart. It returns when a daemon that runs program answers on the socket.
func RequestRestart(ctx context.Context, socket, lock, program string) error {
	const op = "restart"
	want, err := os.Stat(program)
	if err != nil {
		return err
	}
	old, err := awaitDaemon(ctx, socket, lock, 0)
	if err != nil {
		return err
	}
	if err := ctl.Call(ctx, socket, op, program, nil); !errs.Is(err, errs.Unavailable) {
		return errs.E("", errs.Other, "", err)
	}
	pid, err := awaitDaemon(ctx, socket, lock, old)
	if err != nil {
		return err
	}
	if got, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid)); err != nil || !os.SameFile(got, want) {
		return errs.E(op, errs.Other, program+" could not take over; the previous program is serving again", err).WithHint("see `agentdrive logs`")
	}
	return nil
}

// awaitDaemon returns the process that holds the lock, once it answers and is not old.
func awaitDaemon(ctx context.Context, socket, lock string, old int) (int, error) {
	for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
		pid, held, err := lockfile.Held(lock)
		if err != nil || !held {
			return 0, errs.E("restart", errs.Other, "the daemon has ended", err).WithHint("see `agentdrive logs`")
		}
		// Any reply shows that it is serving.
		if pid != old && pid != 0 && !errs.Is(ctl.Call(ctx, socket, "ping", nil, nil), errs.Unavailable) && ctx.Err() == nil {
			return pid, nil
		}
	}
	return 0, errs.E("restart", errs.Timeout, "the daemon is not serving yet", ctx.Err())
}

// Abandon kills a daemon that is taking over but not serving yet, as when the servers
// are unreachable, together with its holder. What they keep is lost. It does nothing
// to any other daemon.
func Abandon(ctx context.Context, socket, lock string) error {
	pid, held, err := lockfile.Held(lock)
	if !held || pid == 0 || !errs.Is(ctl.Call(ctx, socket, "ping", nil, nil), errs.Unavailable) {
		return err
	}
	env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // empty if it has died
	group, err := unix.Getpgid(pid)
	if err != nil || !bytes.Contains(env, []byte(socketEnv+"=")) {
		return nil
	}
	if err := unix.Kill(-group, unix.SIGKILL); err != nil {
		return os.NewSyscallError("kill", err)
	}
	free, err := lockfile.Wait(ctx, lock)
	if err != nil {
		return err
	}
	return free.Close()
}

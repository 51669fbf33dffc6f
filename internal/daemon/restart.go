package daemon

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
)

// Restart asks the daemon to replace itself. It returns when a daemon that runs program
// answers on the socket.
func (f Files) Restart(ctx context.Context, program string) error {
	want, err := os.Stat(program)
	if err != nil {
		return err
	}
	old, err := f.await(ctx, 0)
	if err != nil {
		return err
	}
	if err := ctl.Call(ctx, f.Socket, opRestart, program, nil); !errs.Is(err, errs.Unavailable) {
		return errs.E("", errs.Other, "", err)
	}
	pid, err := f.await(ctx, old)
	if err != nil {
		return err
	}
	if got, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid)); err != nil || !os.SameFile(got, want) {
		return errs.E(opRestart, errs.Other, program+" could not take over; the previous program is serving again", err).WithHint("see `agentdrive logs`")
	}
	return nil
}

// await returns the process that holds the lock, once it answers and is not old.
func (f Files) await(ctx context.Context, old int) (int, error) {
	for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
		pid, held, err := lockfile.Held(f.Lock)
		if err != nil || !held {
			return 0, errs.E("restart", errs.Other, "the daemon has ended", err).WithHint("see `agentdrive logs`")
		}
		// Any reply shows that it is serving.
		if pid != old && pid != 0 && !errs.Is(ctl.Call(ctx, f.Socket, opPing, nil, nil), errs.Unavailable) && ctx.Err() == nil {
			return pid, nil
		}
	}
	return 0, errs.E("restart", errs.Timeout, "the daemon is not serving yet", ctx.Err())
}

// Abandon kills a daemon that is taking over but not serving yet, as when the servers
// are unreachable, together with its keeper. What they keep is lost. It does nothing
// to any other daemon.
func (f Files) Abandon(ctx context.Context) error {
	pid, held, err := lockfile.Held(f.Lock)
	if !held || pid == 0 || !errs.Is(ctl.Call(ctx, f.Socket, opPing, nil, nil), errs.Unavailable) {
		return err
	}
	group, err := unix.Getpgid(pid)
	if err != nil || !keeper.Started(pid) {
		return nil
	}
	if err := unix.Kill(-group, unix.SIGKILL); err != nil {
		return os.NewSyscallError("kill", err)
	}
	free, err := lockfile.Wait(ctx, f.Lock)
	if err != nil {
		return err
	}
	return free.Close()
}

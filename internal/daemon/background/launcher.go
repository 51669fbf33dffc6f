package background

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"syscall"
	"time"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

const (
	opLaunch = "launch"
	opLevel  = "level"
)

// Level says which command lines a program accepts. A launcher starts its own program,
// which may be older than its caller's.
type Level int

// LevelKeylessVolumes is the first level: a volume's daemon can do without the cluster key.
const LevelKeylessVolumes Level = 1

const ownLevel = LevelKeylessVolumes

// LauncherLevel returns the level of the program that Start runs for a Spec.Launcher.
func LauncherLevel(ctx context.Context, socket string) (level Level, err error) {
	if socket == "" {
		return ownLevel, nil
	}
	err = ctl.Call(ctx, socket, opLevel, nil, &level)
	if errs.Is(err, errs.Unsupported) {
		return 0, nil
	}
	return level, err
}

// ServeLauncher starts the daemons whose Spec.Launcher is socket. They belong to
// this process's container, and so outlive that of the caller. When ctx ends it
// sends them SIGTERM and waits for them.
func ServeLauncher(ctx context.Context, socket string) error {
	var mu sync.Mutex
	var groups []int // a daemon that replaces a crashed one is in the same process group
	signal := func(sig syscall.Signal) int {
		mu.Lock()
		defer mu.Unlock()
		groups = slices.DeleteFunc(groups, func(group int) bool { return syscall.Kill(-group, sig) != nil })
		return len(groups)
	}
	server, err := ctl.Listen(socket, func(ctx context.Context, op string, args json.RawMessage) (any, error) {
		if op == opLevel {
			return ownLevel, nil
		}
		var s Spec
		if err := json.Unmarshal(args, &s); err != nil || op != opLaunch {
			return nil, errs.E("launcher", errs.Unsupported, "control operation "+op, err)
		}
		pid, err := Start(ctx, s)
		if err != nil {
			return nil, err
		}
		mu.Lock()
		defer mu.Unlock()
		groups = append(groups, pid)
		return pid, nil
	})
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
			signal(0) // forgets groups that have ended, before their IDs are reused
		}
	}
	err = server.Close()
	for sig := syscall.SIGTERM; signal(sig) > 0; sig = 0 {
		time.Sleep(50 * time.Millisecond)
	}
	return err
}

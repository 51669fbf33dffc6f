//go:build linux

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Down stops the supervisor of d with all its servers and waits until they
// are gone. It reports whether anything ran. A supervisor that does not react
// before ctx ends is killed, and its servers with it.
func Down(ctx context.Context, d Dir) (ran bool, err error) {
	_, held, err := lockfile.Held(d.Lock())
	if err != nil || !held {
		awaitExits(d)
		return false, err
	}
	// errs.Unavailable: it was killed and its last servers are ending, or it
	// stopped between the two lines. The lock tells.
	if err := ctl.Call(ctx, d.Socket(), "stop", nil, nil); err != nil && !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
		return true, err
	}
	lock, err := lockfile.Wait(ctx, d.Lock())
	if errs.Is(err, errs.Timeout) {
		lock, err = kill(d)
	}
	if err != nil {
		return true, err
	}
	defer lock.Close()
	awaitExits(d)
	// What a killed supervisor left behind.
	if err := os.Remove(d.Socket()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return true, errs.E("cluster.down", errs.IO, "", err)
	}
	if c, err := Load(d); err == nil {
		for _, e := range c.Servers {
			_ = os.Remove(d.PidFile(e)) // for display only; often gone already
		}
	}
	return true, nil
}

// awaitExits waits for servers that have released the lock. An exiting process closes
// its files one by one, so it may still hold its port. It has no executable by then,
// which tells it from another process that has got its pid.
func awaitExits(d Dir) {
	c, err := Load(d)
	if err != nil {
		return
	}
	exiting := func(e Entry) bool {
		pid := d.Pid(e)
		_, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		return pid != 0 && errors.Is(err, os.ErrNotExist)
	}
	deadline := time.Now().Add(askTimeout)
	for slices.ContainsFunc(c.Servers, exiting) && time.Now().Before(deadline) {
		time.Sleep(time.Millisecond)
	}
}

// kill ends every process that holds the lock of d: only the supervisor and
// its servers ever open that file for long.
func kill(d Dir) (*lockfile.Lock, error) {
	users := procfs.Users(d.Lock())
	for _, u := range users {
		if u.Pid != os.Getpid() {
			_ = syscall.Kill(u.Pid, syscall.SIGKILL) // ended by itself: fine
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopGrace)
	defer cancel()
	lock, err := lockfile.Wait(ctx, d.Lock())
	if err != nil {
		return nil, errs.E("cluster.down", errs.Timeout, fmt.Sprintf("processes %v did not exit", users), err)
	}
	return lock, nil
}

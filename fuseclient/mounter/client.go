package mounter

import (
	"context"
	"path/filepath"
	"time"

	"agentdrive/internal/daemon"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

// Client speaks to the daemon of a directory. Safe for concurrent use.
type Client struct {
	Dir string // mode 0700; it exists
	// Daemon is the command line of this program that runs Serve. It is
	// started when a mount is asked for and none runs.
	Daemon background.Spec
}

func files(dir string) daemon.Files { return daemon.FilesAt(filepath.Clean(dir) + "/") }

func file(dir, name string) string { return filepath.Join(dir, name) }

// Mount returns when the drive is usable at its place. The same Mount again is
// no error; errs.Exist: something else is there; errs.NotExist: no such drive,
// or the sandbox does not run.
func (c *Client) Mount(ctx context.Context, r Request) error {
	_, err := c.Ensure(ctx, r)
	return err
}

// Ensure is Mount, and reports whether the daemon was already serving the mount.
func (c *Client) Ensure(ctx context.Context, r Request) (existed bool, err error) {
	for again := false; ; again = true {
		if err := c.Start(ctx); err != nil {
			return false, err
		}
		err := c.call(ctx, "mount", r, &existed)
		if err == nil || again {
			return existed, err
		}
		if runs, rerr := c.Runs(ctx); runs || rerr != nil {
			return false, err
		}
		// It died meanwhile.
	}
}

// PID returns the daemon's process ID, or 0 if none is running.
func (c *Client) PID() int {
	pid, _, _ := lockfile.Held(files(c.Dir).Lock)
	return pid
}

// Unmount publishes what was written and takes the mount away, also while files
// are open. errs.NotExist; errs.Timeout if the servers are away: it stays then.
func (c *Client) Unmount(ctx context.Context, sandbox string, pid int, at string) error {
	if err := c.Start(ctx); err != nil {
		return err // needed for the mounts of a dead one, too
	}
	return c.call(ctx, "unmount", place{sandbox, pid, at}, nil)
}

// Block has a place where a drive should be, and cannot, answer with errors, as
// the mount of a dead daemon does: otherwise the folder beneath would take what
// is written for the drive. What is mounted there stays. Mount takes its place,
// Unmount takes it away.
func (c *Client) Block(ctx context.Context, sandbox string, pid int, at string) error {
	if err := c.Start(ctx); err != nil {
		return err
	}
	return c.call(ctx, "block", place{sandbox, pid, at}, nil)
}

// Release is Unmount for all mounts of a sandbox. If its process has ended
// (pid 0: it surely has) it waits until the last write is published.
func (c *Client) Release(ctx context.Context, sandbox string, pid int) error {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return err // then it has no mounts that could be saved
	}
	return c.call(ctx, "release", place{Sandbox: sandbox, PID: pid}, nil)
}

// List describes all mounts of the host, by sandbox and path. Without a daemon
// there are none.
func (c *Client) List(ctx context.Context) ([]Status, error) {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return nil, err
	}
	var all []Status
	err := c.call(ctx, "list", nil, &all)
	return all, err
}

// Metrics are the numbers of the daemon, of all its mounts together. Without a
// daemon there are none.
func (c *Client) Metrics(ctx context.Context) ([]obs.Sample, error) {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return nil, err
	}
	var all []obs.Sample
	err := c.call(ctx, "metrics", nil, &all)
	return all, err
}

// Watch returns when the daemon has ended, at once if none runs. stopped: it was
// told to, else it died.
func (c *Client) Watch(ctx context.Context) (stopped bool, err error) {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return false, err
	}
	err = c.call(ctx, "watch", nil, &stopped)
	if ctx.Err() != nil {
		return false, errs.E("mounter.watch", errs.Canceled, "", ctx.Err())
	}
	if errs.Is(err, errs.Unavailable) {
		return false, nil
	}
	return stopped, err
}

// Stop flushes all mounts and ends the daemon. The mounts stay in their
// sandboxes and answer with errors, until they are made again. errs.Timeout: it
// could not flush, and nothing was stopped. discard gives such writes up.
func (c *Client) Stop(ctx context.Context, discard bool) error {
	if discard {
		if err := files(c.Dir).Abandon(ctx); err != nil {
			return err
		}
	}
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return err
	}
	if err := c.call(ctx, "stop", stop{discard}, nil); err != nil {
		if runs, rerr := c.Runs(ctx); runs || rerr != nil {
			return err
		}
	}
	l, err := lockfile.Wait(ctx, files(c.Dir).Lock)
	if err != nil {
		return err
	}
	return l.Close()
}

// Restart replaces the daemon by one that runs program; its mounts go on. It reports
// false if no daemon runs.
func (c *Client) Restart(ctx context.Context, program string) (bool, error) {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return false, err
	}
	return true, files(c.Dir).Restart(ctx, program)
}

// lookEvery is the pause between looks at a daemon that begins or ends.
const lookEvery = 5 * time.Millisecond

// Runs tells whether the daemon lives. It waits for one that is about to begin
// or to end.
func (c *Client) Runs(ctx context.Context) (bool, error) {
	for {
		_, held, err := lockfile.Held(files(c.Dir).Lock)
		if err != nil || !held {
			return false, err
		}
		err = c.call(ctx, "ping", nil, nil)
		if !errs.Is(err, errs.Unavailable) {
			return err == nil, err
		}
		t := time.NewTimer(lookEvery)
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return false, errs.E("mounter", errs.Timeout, "the mount daemon does not answer", err)
		}
	}
}

// Start starts the daemon unless it runs.
func (c *Client) Start(ctx context.Context) error {
	if runs, err := c.Runs(ctx); err != nil || runs {
		return err
	}
	l, err := lockfile.Wait(ctx, file(c.Dir, "start"))
	if err != nil {
		return err
	}
	defer l.Close()
	if runs, err := c.Runs(ctx); err != nil || runs {
		return err // somebody was faster
	}
	_, err = background.Start(ctx, c.Daemon)
	return err
}

func (c *Client) call(ctx context.Context, op string, args, result any) error {
	return ctl.Call(ctx, files(c.Dir).Socket, op, args, result)
}

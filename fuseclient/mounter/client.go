package mounter

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"agentdrive/internal/daemon"
	"agentdrive/internal/daemon/background"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
	"agentdrive/internal/retry"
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

// Mount returns when the drive is usable at its mount point. Repeating the same
// Mount is not an error. It fails with errs.Exist if something else is mounted
// there, and with errs.NotExist if there is no such drive or the sandbox is not
// running.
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
		if err == nil && (r.ACL || r.Inotify || r.NoInotify) {
			return existed, c.checkOptions(ctx, r, existed)
		}
		if err == nil || again {
			return existed, err
		}
		if runs, rerr := c.Runs(ctx); runs || rerr != nil {
			return false, err
		}
		// It died meanwhile.
	}
}

// checkOptions undoes a new mount if the daemon is too old to know its options.
func (c *Client) checkOptions(ctx context.Context, r Request, existed bool) error {
	all, err := c.List(ctx)
	if err != nil || slices.ContainsFunc(all, func(s Status) bool { return s.Mount == r.Mount }) {
		return err
	}
	if !existed {
		err = c.Unmount(ctx, r.Sandbox, r.PID, r.At)
	}
	return errs.E("drive.mount", errs.Version, "this host's mount daemon is too old for the options acl, inotify and noInotify", err).WithHint("restart it with the new version")
}

// PID returns the daemon's process ID, or 0 if none is running.
func (c *Client) PID() int {
	pid, _, _ := lockfile.Held(files(c.Dir).Lock)
	return pid
}

// Unmount publishes the buffered writes and detaches the mount, even if files
// are open. It fails with errs.NotExist if there is none, and with
// errs.Timeout, leaving the mount in place, if the servers are unreachable.
func (c *Client) Unmount(ctx context.Context, sandbox string, pid int, at string) error {
	if err := c.Start(ctx); err != nil {
		return err // a daemon is also needed to remove a dead daemon's mounts
	}
	return c.call(ctx, "unmount", mountRef{Sandbox: sandbox, PID: pid, At: at}, nil)
}

// Block puts a placeholder that fails every call, like a dead daemon's mount,
// where a drive should be but cannot be mounted. Otherwise writes meant for the
// drive would go to the folder underneath. An existing mount is left alone.
// Mount replaces the placeholder, and Unmount removes it.
func (c *Client) Block(ctx context.Context, sandbox string, pid int, at string) error {
	if err := c.Start(ctx); err != nil {
		return err
	}
	return c.call(ctx, "block", mountRef{Sandbox: sandbox, PID: pid, At: at}, nil)
}

// Release is Unmount for all mounts of a sandbox. If the sandbox's process has
// ended, which pid 0 asserts, it waits until the last write is published.
func (c *Client) Release(ctx context.Context, sandbox string, pid int) error {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return err // without a daemon there are no writes to save
	}
	return c.call(ctx, "release", mountRef{Sandbox: sandbox, PID: pid}, nil)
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

// Metrics returns the combined metrics of the daemon's mounts. Without a daemon
// there are none.
func (c *Client) Metrics(ctx context.Context) ([]obs.Sample, error) {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return nil, err
	}
	var all []obs.Sample
	err := c.call(ctx, "metrics", nil, &all)
	return all, err
}

// Watch returns when the daemon has ended, or at once if none is running.
// stopped is true if it was asked to stop, and false if it died.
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
// sandboxes and fail every call until they are mounted again. If it cannot
// flush, it fails with errs.Timeout and stops nothing, unless discard allows it
// to drop those writes.
func (c *Client) Stop(ctx context.Context, discard bool) error {
	if discard {
		_ = os.WriteFile(file(c.Dir, discardedFile), nil, 0o600) // a full disk must not prevent the stop
		if err := files(c.Dir).Abandon(ctx); err != nil {
			return err
		}
	}
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return err
	}
	if err := c.call(ctx, "stop", stopRequest{discard}, nil); err != nil {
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

const discardedFile = "discarded"

// Discarded reports whether the daemon was told to drop unflushed writes and stop,
// and none has started since.
func (c *Client) Discarded() bool {
	_, err := os.Stat(file(c.Dir, discardedFile))
	return err == nil
}

// Restart replaces the daemon by one that runs program; its mounts go on. It reports
// false if no daemon runs.
func (c *Client) Restart(ctx context.Context, program string) (bool, error) {
	if runs, err := c.Runs(ctx); err != nil || !runs {
		return false, err
	}
	return true, files(c.Dir).Restart(ctx, program)
}

// pollInterval is the pause between checks of a daemon that is starting or
// exiting.
const pollInterval = 5 * time.Millisecond

// Runs reports whether the daemon is running. It waits for one that is starting
// or exiting.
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
		if retry.Sleep(ctx, pollInterval) != nil {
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
		return err // another process started it first
	}
	_, err = background.Start(ctx, c.Daemon)
	return err
}

func (c *Client) call(ctx context.Context, op string, args, result any) error {
	return ctl.Call(ctx, files(c.Dir).Socket, op, args, result)
}

//go:build linux

package kernel

import (
	"context"
	"path"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/isolated"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
)

// This file keeps the released FollowChanges and RaiseEvents, which raise only IN_MODIFY.
// Mounts use Config.Events instead.
//
// The kernel raises IN_MODIFY after it has set a file's mtime alone. So this process sets one
// that no file can have, and answers its own SETATTR without changing anything.

// eventTime is that mtime in seconds, far outside the range of a drive's timestamps.
const eventTime = -0x4164_4576_656e

func raisesEvent(in *fuse.SetAttrIn) bool {
	return in.Valid&setAny&^fuse.FATTR_CTIME == fuse.FATTR_MTIME && int64(in.Mtime) == eventTime
}

const (
	// eventPause lets changes accumulate, so that a busy file raises few events.
	eventPause = 100 * time.Millisecond
	// feedTimeout bounds a subscription to the feed, and feedRetry follows a failure.
	feedTimeout = 20 * time.Second
	feedRetry   = 5 * time.Second
)

// Feed subscribes to the changes below a mount's root. next waits for some, and fails
// with errs.Range if others were missed.
type Feed func(context.Context) (next func(context.Context) ([]meta.Change, error), err error)

// FollowChanges raises events for the changes of feed until ctx or the mount ends. The
// mount point is dir below root, which is /proc/PID/root for another mount namespace.
// It returns the result of the first subscription, and keeps trying after a failure.
//
// Deprecated: set Config.Events, which raises all kinds of events.
func (m *Mount) FollowChanges(ctx context.Context, root, dir string, feed Feed) error {
	if m.inside {
		return errs.E("", errs.Invalid, "inotify in a sandbox needs Linux 6.12 or later", nil).WithHint("let the application poll")
	}
	ctx, cancel := context.WithCancel(ctx)
	go func() { <-m.done; cancel() }()
	var next func(context.Context) ([]meta.Change, error)
	subscribe := func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, feedTimeout)
		defer cancel()
		next, err = feed(ctx)
		return err
	}
	first := subscribe()
	go func() {
		var changes []meta.Change
		for err, warned := first, false; ; {
			for ; err == nil; changes, err = next(ctx) {
				if len(changes) == 0 {
					continue
				}
				if err := m.raiseEvents(root, dir, changedPaths(changes)); err != nil {
					m.log.Debug("no inotify events while the mount is not at its path", "err", err)
				}
				warned = false
				_ = retry.Sleep(ctx, eventPause) // next notices the end of ctx
			}
			if !errs.Is(err, errs.Range) {
				if retry.Sleep(ctx, feedRetry) != nil {
					return
				}
				if !warned {
					m.log.Warn("cannot raise inotify events; will retry", "err", err)
				}
				warned = true
			}
			changes, err = []meta.Change{{Path: "."}}, subscribe() // for those that were missed
		}
	}()
	return first
}

func changedPaths(changes []meta.Change) (paths []string) {
	for _, change := range changes {
		if change.Op == meta.Removed || change.Op == meta.Renamed {
			change.Path = path.Dir(change.Path)
		}
		paths = append(paths, change.Path)
	}
	return paths
}

// RaiseEvents raises IN_MODIFY for files and directories, by their paths below the
// mount point. For a path that is gone, the event is about its directory.
//
// Deprecated: set Config.Events, which raises all kinds of events.
func (m *Mount) RaiseEvents(paths []string) error { return m.raiseEvents("/", m.cfg.Dir, paths) }

func (m *Mount) raiseEvents(top, dir string, paths []string) error {
	return isolated.Run(func() error {
		root, err := m.conn.self.openDir(top, dir, 0)
		if err != nil {
			return err
		}
		defer isolated.Close(root)
		raised := map[string]bool{}
		for _, name := range paths {
			for name = path.Clean(name); !raised[name]; name = path.Dir(name) {
				raised[name] = true
				if raiseEvent(root, name) != unix.ENOENT {
					break
				}
			}
		}
		return nil
	})
}

func raiseEvent(root int, name string) error {
	// On another file system the call would really set the time, so the path
	// must not leave this one.
	fd, err := unix.Openat2(root, name, &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	})
	if err != nil {
		return err
	}
	defer isolated.Close(fd)
	return unix.UtimesNanoAt(fd, "", []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Sec: eventTime}}, unix.AT_EMPTY_PATH)
}

//go:build linux

package kernel

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/internal/fusemount"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Wait returns when the connection has ended, every request has returned, and
// all of the kernel's references have been returned to the Backend.
func (m *Mount) Wait() { <-m.done }

// Done is closed when Wait would return.
func (m *Mount) Done() <-chan struct{} { return m.done }

// Unmount detaches the file system and waits for the connection to end. If the
// file system is in use, it fails with errs.Busy and the mount stays.
func (m *Mount) Unmount() error {
	if !m.direct { // an ordinary user's replay goes through the mount point
		m.conn.events.replaying.Lock()
	}
	err := m.detach(false)
	if !m.direct {
		m.conn.events.replaying.Unlock()
	}
	if err != nil {
		return err
	}
	m.Wait()
	return nil
}

// UnmountLazy takes the file system out of the tree at once. It is served
// until its last user leaves: see Wait.
func (m *Mount) UnmountLazy() error { return m.detach(true) }

// Abort ends the connection even if requests hang, detaches the file system and
// waits for the end. Requests in flight fail with ECONNABORTED, and later use
// of open files with ENOTCONN. Dirty pages that the kernel has not written back
// are lost.
func (m *Mount) Abort() error {
	m.conn.sharer.DropAll()
	m.conn.expireSnapshot()
	if err := m.abort(); err != nil {
		return err
	}
	err := m.detach(true)
	m.Wait()
	return err
}

// hasEnded reports whether the connection has ended.
func (m *Mount) hasEnded() bool {
	select {
	case <-m.done:
		return true
	default:
		return false
	}
}

// isMounted reports whether the file system is on top of its directory.
func (m *Mount) isMounted() (bool, error) {
	e, ok, err := procfs.MountAt(m.cfg.Dir)
	if m.dev == "" { // not looked up yet: mounted a moment ago
		return ok && strings.HasPrefix(e.Type, "fuse"), err
	}
	return ok && e.Device == m.dev, err
}

// detach unmounts the file system. If it was unmounted already, that is a
// success, except that a plain unmount reports errs.Busy while it is still in
// use.
func (m *Mount) detach(lazy bool) error {
	const op = "kernel.unmount"
	if m.detached {
		return nil
	}
	mounted, err := m.isMounted()
	if err != nil {
		return err
	}
	if !mounted {
		if lazy || m.hasEnded() {
			return nil
		}
		return errs.E(op, errs.Busy, m.cfg.Dir+" was unmounted lazily and is still in use", nil)
	}
	if !m.direct {
		return m.detachHelper(lazy)
	}
	flags := unix.UMOUNT_NOFOLLOW
	if lazy {
		flags |= unix.MNT_DETACH
	}
	switch err := unix.Unmount(m.cfg.Dir, flags); {
	case err == nil:
		return nil
	case errors.Is(err, unix.EBUSY):
		return errs.E(op, errs.Busy, m.cfg.Dir+" is in use", err).WithHint("fuser -vm " + m.cfg.Dir)
	default:
		return errs.E(op, errs.IO, m.cfg.Dir, err)
	}
}

// detachHelper unmounts as an ordinary user. fusermount3 does not say why it
// failed, so after a plain unmount a file system that is still mounted counts
// as busy.
func (m *Mount) detachHelper(lazy bool) error {
	err := fusemount.UnmountWithHelper(m.cfg.Dir, lazy)
	if err == nil {
		return nil
	}
	mounted, lookErr := m.isMounted()
	switch {
	case lookErr != nil:
		return errors.Join(err, lookErr)
	case !mounted:
		return nil
	case lazy:
		return errs.E("kernel.unmount", errs.IO, m.cfg.Dir, err)
	}
	return errs.E("kernel.unmount", errs.Busy, m.cfg.Dir+" is in use", err).WithHint("fuser -vm " + m.cfg.Dir)
}

// abort ends the connection. It tries fusectl, which the mounting user may
// write; then umount2(MNT_FORCE), which needs root; and then closes the device.
func (m *Mount) abort() error {
	if m.hasEnded() {
		return nil
	}
	_, minor, _ := strings.Cut(m.dev, ":")
	err := fusemount.Abort(minor, m.conn.dev.Aborted)
	if err == nil {
		return nil
	}
	if m.detached {
		return errs.E("kernel.abort", errs.Permission, m.cfg.Dir, err).
			WithHint("mount -t fusectl fusectl /sys/fs/fuse/connections")
	}
	mounted, lookErr := m.isMounted()
	if mounted {
		// EBUSY is normal here, and the connection is aborted regardless.
		forced := unix.Unmount(m.cfg.Dir, unix.MNT_FORCE|unix.UMOUNT_NOFOLLOW)
		if forced == nil || errors.Is(forced, unix.EBUSY) {
			return nil
		}
		if errors.Is(forced, unix.EPERM) {
			return m.closeDevice()
		}
		err = errors.Join(err, forced)
	}
	return errs.E("kernel.abort", errs.Permission, m.cfg.Dir, errors.Join(err, lookErr)).
		WithHint("mount -t fusectl fusectl /sys/fs/fuse/connections")
}

// closeDevice ends the connection by closing the device. A worker that is
// blocked in read(2) returns only when a request arrives, so one statfs(2) is
// issued for each. These calls are never answered and fail when the connection
// ends.
func (m *Mount) closeDevice() error {
	m.conn.Ended(unix.ENODEV)
	readers := m.conn.dev.Stop()
	if err := m.conn.dev.Sever(); err != nil {
		return errs.E("kernel.abort", errs.IO, m.cfg.Dir, err)
	}
	for range readers {
		go func() {
			var st unix.Statfs_t
			if err := unix.Statfs(m.cfg.Dir, &st); err != nil {
				m.log.Debug("fuse: connection ended", "err", err) // expected
			}
		}()
	}
	return nil
}

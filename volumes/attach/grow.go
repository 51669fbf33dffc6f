package attach

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

// maxUnusedTail bounds what ext4 leaves out: a last block group without room for its own tables.
const maxUnusedTail = 16 << 20

var errGrowReadOnly = errors.New("the filesystem is mounted read-only; it grows at the next read-write attach")

// tooSmall reports whether the volume has a filesystem that does not fill it.
func (e *ext4) tooSmall(ctx context.Context) (bool, error) {
	status, want := e.disk.Volume().Status, e.disk.Size()
	if !status.RawWritten {
		return status.FilesystemSize != 0 && status.FilesystemSize < want, nil
	}
	// The user may have made or replaced the filesystem.
	if status.FilesystemSize == want {
		want -= min(maxUnusedTail, want/16)
	}
	size, err := filesystemSize(ctx, e.disk)
	return size != 0 && size < want, err
}

// growAndMount records why the filesystem did not grow, if its files are still usable.
func (e *ext4) growAndMount(ctx context.Context) error {
	failure, online := e.checkTail(ctx), canResizeOnline()
	if failure == nil && !online {
		failure = e.growOffline(ctx)
	}
	// Our own filesystem is then damaged. That of a user may just have features that the tools refuse.
	if failure != nil && (!e.disk.Volume().Status.RawWritten || exitCode(failure) == errorsLeft) {
		return failure
	}
	if err := e.firstMount(); err != nil {
		return err
	}
	if failure == nil && online {
		failure = e.fillDevice(ctx)
	}
	return e.disk.ReportResize(ctx, failure)
}

// checkTail refuses to grow a user's filesystem over data that lies behind it.
func (e *ext4) checkTail(ctx context.Context) error {
	status := e.disk.Volume().Status
	size, err := filesystemSize(ctx, e.disk)
	if err != nil || !status.RawWritten || size == status.FilesystemSize {
		return err
	}
	tail := e.disk.Size() - size
	length, hole, err := e.disk.Extent(ctx, size, tail)
	if err != nil || hole && length == tail {
		return err
	}
	return fmt.Errorf("the volume has data behind it; to give that up, attach with --raw and run `blkdiscard -f -o %d DEVICE`", size)
}

// Exit codes of e2fsck.
const (
	errorsCorrected = 1
	errorsLeft      = 4
)

// exitCode returns -1 for an error that has none.
func exitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return -1
}

// canResizeOnline reports whether we have the capability that Linux requires for
// resizing a mounted ext4 filesystem. Containers often lack it.
func canResizeOnline() bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0
}

func (e *ext4) grow(ctx context.Context) error {
	switch err := e.loop.grow(ctx); {
	case err != nil:
		return err
	case e.readOnly:
		return errGrowReadOnly
	case !canResizeOnline():
		return errors.New("growing a mounted filesystem needs CAP_SYS_RESOURCE on its host; it grows at the next attach")
	}
	return e.fillDevice(ctx)
}

func (e *ext4) growOffline(ctx context.Context) error {
	lookup, err := run("debugfs", "-R", "imap /lost+found", e.device)
	if err != nil {
		return err
	}
	if _, err := run("e2fsck", "-f", "-p", e.device); err != nil && exitCode(err) != errorsCorrected {
		return errs.E("", errs.IO, "", err).WithHint("attach the volume with --read-only to copy its files, or with --raw to run e2fsck")
	}
	if !strings.Contains(lookup, "located at block") { // so e2fsck has just created it
		if err := RemoveLostFound(e.device); err != nil {
			return err
		}
	}
	return e.fillDevice(ctx)
}

func (e *ext4) fillDevice(ctx context.Context) error {
	if _, err := run("resize2fs", e.device); err != nil {
		return err
	}
	if mountedAt(e.device, e.dir) {
		if _, err := run("sync", "--file-system", e.dir); err != nil {
			return err
		}
	}
	return e.disk.CommitFilesystem(ctx)
}

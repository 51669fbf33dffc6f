// Package freezer stops the processes of a cgroup v2. The v1 freezer is not used: it also
// stops processes that hold locks in the kernel.
package freezer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

const (
	freezeTimeout = 200 * time.Millisecond // requests wait meanwhile
	pauseTimeout  = 15 * time.Second
)

// Hierarchy returns where cgroup v2 is below the usual mount point. Hybrid hosts have it too.
func Hierarchy(root string) string {
	hybrid := filepath.Join(root, "unified")
	if _, err := os.Stat(filepath.Join(hybrid, "cgroup.controllers")); err == nil {
		return hybrid
	}
	return root
}

// Group is the directory of a cgroup.
type Group string

func (g Group) file(name string) string { return filepath.Join(string(g), name) }

func (g Group) set(value string) error {
	f, err := os.OpenFile(g.file("cgroup.freeze"), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(value)
	return errors.Join(err, f.Close())
}

// Frozen fails for a group that does not exist.
func (g Group) Frozen() (bool, error) {
	state, err := os.ReadFile(g.file("cgroup.freeze"))
	return bytes.HasPrefix(state, []byte("1")), err
}

// Thaw does nothing for a group that does not exist.
func (g Group) Thaw() error {
	if err := g.set("0"); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Freeze is for standby. It leaves the group running if a process has a file open on a drive, because
// it may hold a lock that others wait for. initPID sees those drives; 0 says that no lock reaches one.
func (g Group) Freeze(initPID int) (bool, error) {
	if busy, err := g.hasOpenDriveFile(initPID); busy || err != nil {
		return false, err
	}
	if err := g.set("1"); err != nil {
		return false, err
	}
	if !g.await(context.Background(), freezeTimeout) {
		return false, g.Thaw()
	}
	if busy, err := g.hasOpenDriveFile(initPID); busy || err != nil { // opened since the first look
		return false, errors.Join(err, g.Thaw())
	}
	return true, nil
}

// Pause freezes the group whatever it holds. The caller thaws it, also after an error.
func (g Group) Pause(ctx context.Context) error {
	if err := g.set("1"); err != nil || g.await(ctx, pauseTimeout) {
		return err
	}
	return errs.E("sandbox.save", errs.Busy, "the sandbox cannot be paused while a process waits for a drive or a volume", nil).WithHint("try again")
}

func (g Group) await(ctx context.Context, limit time.Duration) (frozen bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		events, _ := os.ReadFile(g.file("cgroup.events"))
		if frozen = bytes.Contains(events, []byte("frozen 1")); frozen || retry.Sleep(ctx, time.Millisecond) != nil {
			return frozen
		}
	}
}

// hasOpenDriveFile reads only /proc, so it sends no request to a drive.
func (g Group) hasOpenDriveFile(initPID int) (bool, error) {
	if initPID == 0 {
		return false, nil
	}
	mounts, err := procfs.MountsOf(strconv.Itoa(initPID))
	if err != nil {
		return false, err
	}
	var onDrive [][]byte
	for _, m := range mounts {
		if strings.HasPrefix(m.Type, "fuse") {
			onDrive = append(onDrive, fmt.Appendf(nil, "mnt_id:\t%d\n", m.ID))
		}
	}
	procs, err := os.ReadFile(g.file("cgroup.procs"))
	if err != nil || len(onDrive) == 0 {
		return false, err
	}
	for pid := range strings.FieldsSeq(string(procs)) {
		files, _ := filepath.Glob("/proc/" + pid + "/fdinfo/*") // the pattern is valid
		for _, file := range files {
			info, _ := os.ReadFile(file) // it may have been closed
			for _, mount := range onDrive {
				if bytes.Contains(info, mount) {
					return true, nil
				}
			}
		}
	}
	return false, nil
}

package guest

import (
	"context"
	"errors"
	"os"
	"path"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// isMount tells whether something is mounted on a directory. No server is asked: that
// of a drive may be away.
func isMount(dir string) bool {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, dir, unix.AT_STATX_DONT_SYNC, 0, &st)
	return err == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// mountPoll is how long awaitMounts relies on the kernel to report a change.
var mountPoll = retry.Backoff{Min: time.Millisecond, Max: time.Second}

// awaitMounts returns when something is mounted at all paths.
func awaitMounts(ctx context.Context, paths []string) error {
	table, err := os.Open("/proc/self/mountinfo") // tells of changes since now
	if err != nil {
		return errs.E("guest.mounts", errs.IO, "", err)
	}
	defer table.Close()
	// The kernel tells of a mount a moment before it can be seen: after news it is looked
	// for again soon.
	polls := 0
	for slices.ContainsFunc(paths, func(p string) bool { return !isMount(p) }) {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		news, err := unix.Poll([]unix.PollFd{{Fd: int32(table.Fd()), Events: unix.POLLPRI}}, int(mountPoll.Delay(polls).Milliseconds()))
		if err != nil && !errors.Is(err, unix.EINTR) {
			return errs.E("guest.mounts", errs.IO, "poll", err)
		}
		polls++
		if news > 0 {
			polls = 0
		}
	}
	return nil
}

// announcedMounts takes the place of awaitMounts under gVisor.
type announcedMounts struct {
	mu      sync.Mutex
	missing []string
	all     chan struct{} // closed when none is missing
}

func newAnnouncedMounts(paths []string) *announcedMounts {
	return &announcedMounts{missing: slices.Clone(paths), all: make(chan struct{})}
}

func (m *announcedMounts) await(ctx context.Context, _ []string) error {
	select {
	case <-m.all:
	case <-ctx.Done():
	}
	return ctx.Err()
}

func (h *Handler) noteMounted(c *call) error {
	var mounted node.Mounted
	if err := c.body(&mounted); err != nil {
		return err
	}
	m := h.announced
	m.mu.Lock()
	defer m.mu.Unlock()
	before := len(m.missing)
	m.missing = slices.DeleteFunc(m.missing, func(p string) bool { return slices.Contains(mounted.Paths, path.Clean(p)) })
	if before > 0 && len(m.missing) == 0 {
		close(m.all)
	}
	return c.reply(map[string]int{"missing": len(m.missing)})
}

package datadir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
)

// Pin holds a server's directory open. Its path can come to lead elsewhere, for example when a
// disk is mounted late, and the server must not write into what is there then.
//
// Safe for concurrent use.
type Pin struct {
	// Stable leads to the directory whatever happens to its path, but only in this process and until Close.
	Stable string

	path   string
	dir    *os.File
	info   os.FileInfo
	stable *regexp.Regexp // finds Stable in a message
}

// NewPin opens an existing directory.
func NewPin(path string) (*Pin, error) {
	dir, err := os.OpenFile(path, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, errs.E("datadir.pin", errs.IO, "", err)
	}
	p := &Pin{Stable: fmt.Sprintf("/proc/self/fd/%d", dir.Fd()), path: path, dir: dir}
	if p.info, err = os.Stat(p.Stable); err != nil {
		return nil, errs.E("datadir.pin", errs.IO, path, errors.Join(err, dir.Close())).WithHint("mount /proc")
	}
	p.stable = regexp.MustCompile(p.Stable + `\b`)
	return p, nil
}

// Close releases the directory.
func (p *Pin) Close() error { return p.dir.Close() }

// Check returns an error if the path leads elsewhere or nowhere. A failing disk is no such error.
func (p *Pin) Check() error {
	now, err := os.Stat(p.path)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) || err == nil && !os.SameFile(now, p.info) {
		return errs.E("", errs.IO, p.path+" is no longer the directory that this server started in: it was moved or removed, or a disk was mounted or unmounted", nil).
			WithHint("start the server again once its disk is mounted; under systemd, name the directory in the unit's RequiresMountsFor=")
	}
	return nil
}

// Watch calls lost with the first error of Check, unless ctx ends before. It checks
// at every change of the mounts, and once a second. It may outlast ctx by that second.
func (p *Pin) Watch(ctx context.Context, lost func(error)) {
	mounts, err := unix.Open("/proc/self/mountinfo", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err == nil { // otherwise it is -1, and poll only waits
		defer unix.Close(mounts)
	}
	for ctx.Err() == nil {
		if err := p.Check(); err != nil {
			lost(err)
			return
		}
		wait := clock.UntilTick(time.Now(), time.Second)
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(mounts), Events: unix.POLLPRI}}, int(wait.Milliseconds())+1) // an interruption only causes another check
	}
}

// Explain returns err with the directory's path in place of Stable.
func (p *Pin) Explain(err error) error {
	if err == nil || !p.stable.MatchString(err.Error()+errs.HintOf(err)) {
		return err
	}
	return errs.E("", errs.KindOf(err), p.stable.ReplaceAllLiteralString(err.Error(), p.path), nil).
		WithHint(p.stable.ReplaceAllLiteralString(errs.HintOf(err), p.path))
}

// Log returns a writer that does for whole lines what Explain does for an error.
func (p *Pin) Log(w io.Writer) io.Writer { return pinnedLog{p, w} }

type pinnedLog struct {
	pin  *Pin
	next io.Writer
}

// Unwrap lets package obs see whether a write may hang.
func (l pinnedLog) Unwrap() io.Writer { return l.next }

func (l pinnedLog) Write(line []byte) (int, error) {
	if _, err := l.next.Write(l.pin.stable.ReplaceAllLiteral(line, []byte(l.pin.path))); err != nil {
		return 0, err
	}
	return len(line), nil
}

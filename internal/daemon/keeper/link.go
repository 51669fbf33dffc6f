// Package keeper lets a daemon's work survive the daemon. A second, idle process,
// the keeper, keeps copies of the daemon's descriptors: FUSE connections, locks and
// shared memory. When the daemon dies, the keeper starts the same command line again
// and hands them over. When the keeper dies, the daemon starts another.
//
// Both are in one process group; killing that ends the work.
package keeper

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/sys"
)

// Command is the program's hidden command that calls Run. Daemons of
// earlier releases start it by this name.
const Command = "holder"

// Link is the daemon's end. It is safe for concurrent use. A nil Link keeps nothing;
// the zero value keeps items in this process only.
type Link struct {
	args      []string // of the daemon
	log       *slog.Logger
	inherited bool
	sentinel  descriptor

	mu     sync.Mutex // guards the fields below; held while sending
	socket *os.File   // nil without a keeper
	items  map[string]item
	ready  bool
	closed bool
}

// Inherited reports whether a keeper started this process.
func Inherited() bool { return os.Getenv(socketEnv) != "" }

// Started reports whether a keeper started the process pid.
func Started(pid int) bool {
	env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // empty if it has died
	return bytes.Contains(env, []byte(socketEnv+"="))
}

// Attach receives the previous daemon's items, or starts a keeper if there was none.
// It fails if the items require a Feature that this program lacks.
// args is the daemon's command line without the program's name. Once ctx ends, which
// means that the daemon was told to stop, it is no longer restarted.
func Attach(ctx context.Context, args []string, log *slog.Logger) (*Link, error) {
	l := &Link{args: args, log: log, inherited: Inherited(), sentinel: newSentinel(), items: map[string]item{}}
	l.mu.Lock()
	defer l.mu.Unlock()
	var err error
	if l.inherited {
		err = l.inherit()
	} else {
		err = l.startKeeper()
	}
	if err != nil {
		return nil, errs.E("keeper", errs.Other, "", err)
	}
	context.AfterFunc(ctx, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.closeLocked(true)
	})
	return l, nil
}

func (l *Link) inherit() error {
	os.Unsetenv(socketEnv) // not for our children
	unix.CloseOnExec(socketFD)
	socket := os.NewFile(socketFD, "keeper")
	for {
		m, fd, err := receive(socket, 0)
		if err != nil {
			return err
		}
		if m.Op != opKeep {
			break
		}
		l.items[m.Name] = item{m.Data, fd}
	}
	if err := checkFeatures(l.items); err != nil {
		return errors.Join(err, socket.Close())
	}
	l.connect(socket)
	return nil
}

func (l *Link) startKeeper() error {
	exe, err := os.Executable()
	if err == nil {
		_, err = os.Stat(exe)
	}
	if err != nil {
		exe = selfExe
	}
	cmd := exec.Command(exe, append([]string{Command}, l.args...)...)
	socket, err := start(cmd)
	if err != nil {
		return err
	}
	go cmd.Wait() // its end is noticed on the socket
	l.connect(socket)
	for name, it := range l.items {
		l.sendLocked(message{Op: opKeep, Name: name, Data: it.data}, it.fd)
	}
	if l.ready {
		l.sendLocked(message{Op: opReady}, 0)
	}
	return nil
}

func (l *Link) connect(socket *os.File) {
	l.socket = socket
	l.sendLocked(message{Op: opHello, Pid: os.Getpid()}, l.sentinel)
	go l.watch(socket)
}

// watch replaces the keeper when it dies.
func (l *Link) watch(socket *os.File) {
	_, _ = io.Copy(io.Discard, socket) // the keeper sends nothing more
	time.Sleep(restartPause)
	l.mu.Lock()
	defer l.mu.Unlock()
	socket.Close()
	if l.socket != nil && l.socket != socket { // see UpgradeKeeper
		return
	}
	l.socket = nil
	if l.closed {
		return
	}
	l.log.Warn("the keeper process died; starting another")
	if err := l.startKeeper(); err != nil {
		l.log.Error("cannot start a keeper; a crash of this daemon will disconnect its users", "err", err)
	}
}

// UpgradeKeeper replaces a keeper that runs another program than this daemon. A keeper falls
// back to its own program, so call this before keeping items that an older one cannot use.
func (s *Scope) UpgradeKeeper() {
	if s == nil || !s.link.inherited {
		return
	}
	own, _ := os.Stat(selfExe) // after an error they count as different
	parent, _ := os.Stat(fmt.Sprintf("/proc/%d/exe", os.Getppid()))
	l := s.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.socket == nil || os.SameFile(own, parent) {
		return
	}
	l.sendLocked(message{Op: opDisarm}, 0)
	l.socket = nil
	_ = l.startKeeper() // after an error, watch tries again
}

// newSentinel returns a pidfd of an idle thread, or 0 before Linux 6.9. It reports
// a kill even if another thread is stuck in the kernel, waiting for a FUSE request
// that only the next daemon can answer. The first thread would not: its end is
// reported with that of the last.
func newSentinel() descriptor {
	const pidfdThread = unix.O_EXCL
	result := make(chan descriptor)
	var park func()
	park = func() {
		runtime.LockOSThread()
		if sys.Gettid() == unix.Getpid() {
			go park()
		} else if fd, err := sys.PidfdOpen(sys.Gettid(), pidfdThread); err == nil {
			result <- descriptor(fd)
		} else {
			result <- 0
			return
		}
		select {}
	}
	go park()
	return <-result
}

// sendLocked needs no reply: a message and its descriptor outlive their sender.
func (l *Link) sendLocked(m message, fd descriptor) {
	if l.socket == nil {
		return
	}
	if err := send(l.socket, m, fd); err != nil {
		// A keeper with incomplete state is worse than a new one.
		l.log.Warn("cannot reach the keeper process", "err", err)
		_ = send(l.socket, message{Op: opDisarm}, 0)
		_ = unix.Shutdown(int(l.socket.Fd()), unix.SHUT_RDWR)
		l.socket = nil
	}
}

// Inherited reports whether this daemon continues the work of another.
func (l *Link) Inherited() bool { return l != nil && l.inherited }

// Ready says that the daemon is serving. A first daemon that dies earlier is not restarted.
func (l *Link) Ready() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ready = true
	l.sendLocked(message{Op: opReady}, 0)
}

// Restart ends this process at once, and has the keeper start the program exe in its
// place. If that fails, the keeper starts its own program.
func (l *Link) Restart(exe string) error {
	if l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.sendLocked(message{Op: opProgram, Name: exe}, 0)
		if l.socket != nil {
			l.log.Info("restarting", "program", exe)
			return unix.Kill(os.Getpid(), unix.SIGKILL)
		}
	}
	return errs.E("restart", errs.Unsupported, fmt.Sprintf("daemon %d has no keeper process", os.Getpid()), nil).
		WithHint("it runs in the foreground; stop it and start it again")
}

// Close ends the keeper, unless this daemon failed to take over: then the keeper tries again.
func (l *Link) Close() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closeLocked(l.ready)
}

func (l *Link) closeLocked(disarm bool) {
	if disarm {
		l.sendLocked(message{Op: opDisarm}, 0)
	}
	l.closed, l.socket = true, nil
}

// Scope returns the items whose names begin with name and a slash.
func (l *Link) Scope(name string) *Scope {
	if l == nil {
		return nil
	}
	return &Scope{link: l, prefix: name + "/"}
}

// Scopes returns the names of the scopes that have items, sorted.
func (l *Link) Scopes() (names []string) {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(l.items)) {
		scope, _, _ := strings.Cut(name, "/")
		names = append(names, scope)
	}
	return slices.Compact(names)
}

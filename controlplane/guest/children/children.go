// Package children starts processes in a program that may be the first of its
// sandbox, and buries the orphans.
//
// The kernel hands every process whose parent died to the first process of the
// PID namespace, which must wait for it or collect zombies. Waiting for "any
// child" would also take the exit status away from whoever waits for a child of
// its own. So all children are started through a Set, which remembers them, and
// Reap takes only those that nobody here started.
//
// This package is not a supported API.
package children

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
)

// Set is the children that this program started. Safe for concurrent use.
type Set struct {
	mu     sync.Mutex    // guards own; held while a child is started or an orphan buried
	own    map[int]bool  // pids that somebody here waits for
	buried chan struct{} // a child of our own is gone: orphans behind it can be seen
}

// New returns an empty set.
func New() *Set {
	return &Set{own: map[int]bool{}, buried: make(chan struct{}, 1)}
}

// Start starts cmd, whose standard streams must be files (or nil): Wait copies
// nothing. The caller must call Wait once.
func (s *Set) Start(cmd *exec.Cmd) (*Child, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if os.Getpid() == 1 {
		score("500") // what the child inherits
		defer score("0")
	}
	if err := cmd.Start(); err != nil {
		return nil, errs.E("process.start", disk.KindOf(err), "", err)
	}
	s.own[cmd.Process.Pid] = true
	return &Child{set: s, process: cmd.Process}, nil
}

// score says how readily the kernel kills this process when memory is short. As
// first process of a sandbox it must be the last to go: everything ends with it.
func score(adjustment string) {
	// Without /proc there is only no preference.
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte(adjustment), 0)
}

// Child is a started process.
type Child struct {
	set     *Set
	process *os.Process
}

// Pid is the process's number in this PID namespace.
func (c *Child) Pid() int { return c.process.Pid }

// Kill ends the process at once; one that is gone is no error.
func (c *Child) Kill() { _ = c.process.Kill() }

// Adopt takes over a child that this process started before it called exec.
func (s *Set) Adopt(pid int) *Child {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.own[pid] = true
	process, _ := os.FindProcess(pid) // never fails on Linux
	return &Child{set: s, process: process}
}

// AwaitExit returns when the process has ended, but leaves its status for Wait.
func (c *Child) AwaitExit() {
	var info unix.Siginfo
	for unix.Waitid(unix.P_PID, c.process.Pid, &info, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
	}
}

// Wait returns when the process has ended, whoever still holds its streams.
func (c *Child) Wait() (*os.ProcessState, error) {
	state, err := c.process.Wait()
	c.set.mu.Lock()
	delete(c.set.own, c.process.Pid)
	c.set.mu.Unlock()
	select {
	case c.set.buried <- struct{}{}:
	default: // Reap will look anyway
	}
	if err != nil {
		return nil, errs.E("process.wait", errs.IO, "", err)
	}
	return state, nil
}

// Reap buries orphans until ctx ends. Only the first process of a PID
// namespace, or a subreaper, gets any.
func (s *Set) Reap(ctx context.Context) {
	died := make(chan os.Signal, 1)
	signal.Notify(died, unix.SIGCHLD)
	defer signal.Stop(died)
	for {
		s.reapOrphans()
		select {
		case <-ctx.Done():
			return
		case <-died:
		case <-s.buried:
		}
	}
}

// reapOrphans buries dead children in the kernel's order up to the first that
// somebody here waits for; when that one is gone, buried wakes Reap again.
func (s *Set) reapOrphans() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		pid := deadChild()
		if pid == 0 || s.own[pid] {
			return
		}
		if _, err := unix.Wait4(pid, nil, unix.WNOHANG, nil); err != nil && err != unix.EINTR {
			return
		}
	}
}

// pidOffset is where si_pid stands in siginfo_t on 64-bit Linux (sigaction(2)):
// the package unix names only the fields before it.
const pidOffset = 16

// deadChild returns a child that ended, without burying it, or 0.
func deadChild() int {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
	if err != nil || info.Signo == 0 {
		return 0
	}
	return int(*(*int32)(unsafe.Add(unsafe.Pointer(&info), pidOffset)))
}

package keeper

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

const (
	// MaxFailures is how many daemons in a row may fail before the keeper gives up.
	MaxFailures = 5
	// stableAfter is how long a daemon must run for its crash not to count as a failure.
	stableAfter = 10 * time.Second
)

// process is the state of the keeper process.
type process struct {
	args    []string
	program string
	items   map[string]item
}

// daemon is one run of the daemon.
type daemon struct {
	socket   *os.File
	cmd      *exec.Cmd // nil for the one that started this keeper
	pid      int
	sentinel descriptor
	ready    bool
	disarmed bool
}

// Run is the keeper process of the daemon with the command line args. It returns when
// the daemon has ended for good.
func Run(args []string, log *slog.Logger) error {
	unix.CloseOnExec(socketFD)
	if kind, err := unix.GetsockoptInt(socketFD, unix.SOL_SOCKET, unix.SO_TYPE); err != nil || kind != unix.SOCK_SEQPACKET {
		return errs.E(Command, errs.Usage, "this command is started by daemons only", err)
	}
	h := &process{args: args, items: map[string]item{}}
	h.program, _ = os.Executable() // after an error the first start fails, and selfExe is used
	d := &daemon{socket: os.NewFile(socketFD, "daemon")}
	if err := h.serve(d); err != nil || d.disarmed || !d.ready {
		return err
	}
	for failures := 0; failures < MaxFailures; {
		log.Warn("the daemon died; starting another", "pid", d.pid)
		began := time.Now()
		next, err := h.startDaemon()
		if err == nil {
			d = next
			if err := h.serve(d); err != nil || d.disarmed {
				return err
			}
		}
		if killed := err == nil && d.wasKilled(); err == nil && d.ready && (killed || time.Since(began) > stableAfter) {
			failures = 0
			continue
		}
		log.Warn("the new daemon failed", "program", h.program, "err", err)
		if failures++; failures > 1 {
			h.program = selfExe
		}
		time.Sleep(restartPause)
	}
	return errs.E(Command, errs.Other, fmt.Sprintf("%d daemons in a row failed; giving up", MaxFailures), nil)
}

func (h *process) startDaemon() (*daemon, error) {
	cmd := exec.Command(h.program, h.args...)
	cmd.Env = append(os.Environ(), socketEnv+"=1")
	socket, err := start(cmd)
	if err != nil {
		return nil, err
	}
	for name, it := range h.items {
		if err == nil {
			err = send(socket, message{Op: opKeep, Name: name, Data: it.data}, it.fd)
		}
	}
	if err != nil || send(socket, message{Op: opReady}, 0) != nil {
		_ = cmd.Process.Kill() // it has died, or lacks items; serve notices its end
	}
	return &daemon{socket: socket, cmd: cmd, pid: cmd.Process.Pid}, nil
}

// serve applies a daemon's messages until it can no longer act.
func (h *process) serve(d *daemon) error {
	defer func() { d.sentinel.close(); d.socket.Close() }()
	for dead := false; ; {
		m, fd, err := receive(d.socket, unix.MSG_DONTWAIT)
		switch {
		case err == nil:
			h.apply(d, m, fd)
			if d.disarmed {
				return nil
			}
		case !errors.Is(err, unix.EAGAIN) && !errors.Is(err, io.EOF):
			return err
		case dead:
			return nil
		case errors.Is(err, io.EOF) || d.poll():
			awaitStopped(d.pid)
			dead = true // read what it sent last
		}
	}
}

// poll waits for a message, and reports whether the daemon was killed instead.
func (d *daemon) poll() (killed bool) {
	fds := []unix.PollFd{{Fd: int32(d.socket.Fd()), Events: unix.POLLIN}, {Fd: -1, Events: unix.POLLIN}}
	if d.sentinel != 0 {
		fds[1].Fd = int32(d.sentinel)
	}
	_, err := unix.Poll(fds, -1)
	return err == nil && fds[1].Revents != 0
}

func (h *process) apply(d *daemon, m message, fd descriptor) {
	switch m.Op {
	case opHello:
		d.pid, d.sentinel = m.Pid, fd
	case opKeep:
		h.items[m.Name].fd.close()
		h.items[m.Name] = item{m.Data, fd}
	case opDrop:
		dropItems(h.items, m.Name)
	case opReady:
		d.ready = true
	case opDisarm:
		d.disarmed = true
	case opProgram:
		h.program = m.Name
	}
}

// wasKilled reaps the daemon, and reports whether it ended by SIGKILL.
func (d *daemon) wasKilled() bool {
	exited := make(chan bool, 1)
	go func() {
		_ = d.cmd.Wait() // the exit code is all that matters
		exited <- d.cmd.ProcessState.ExitCode() >= 0
	}()
	select {
	case byItself := <-exited:
		return !byItself
	case <-time.After(restartPause): // a thread waits for the next daemon
		return true
	}
}

// awaitStopped waits until no thread of a dying process can take a request or write
// a reply. Threads in uninterruptible sleep may remain: they never return to the program.
func awaitStopped(pid int) {
	runs := func(path string) bool {
		stat, err := os.ReadFile(path)
		state := stat[bytes.LastIndexByte(stat, ')')+1:]
		return err == nil && (bytes.HasPrefix(state, []byte(" R")) || bytes.HasPrefix(state, []byte(" S")))
	}
	// A thread may be in that sleep for a moment only, so look a few times.
	for stopped, deadline := 0, time.Now().Add(stableAfter); stopped < 10 && time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
		stopped++
		for _, path := range threads {
			if runs(path) {
				stopped = 0
			}
		}
		if !procfs.Runs(pid) {
			return
		}
	}
}

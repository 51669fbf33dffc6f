//go:build linux

package kernel

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// caller is the thread that made an open request, as /proc shows it. The thread
// controls what is read there, other than its credentials, so nothing else there may decide access.
type caller uint32

func (t caller) path(name string) string { return fmt.Sprintf("/proc/%d/%s", t, name) }

// systemCall is a system call in progress.
type systemCall struct {
	number int
	args   [5]uint64
}

// parseSystemCall reads /proc/TID/syscall.
func parseSystemCall(text string) (s systemCall, ok bool) {
	field, text, _ := strings.Cut(text, " ")
	number, err := strconv.Atoi(field)
	for i := 0; i < len(s.args) && err == nil; i++ {
		field, text, _ = strings.Cut(text, " ")
		s.args[i], err = strconv.ParseUint(field, 0, 64)
	}
	s.number = number
	return s, err == nil && s.number >= 0
}

// systemCall returns the call in which the thread is blocked. It returns false
// if this process may not trace the thread or cannot see it.
func (t caller) systemCall() (systemCall, bool) {
	// The request can arrive before the thread has gone to sleep on it.
	for start := time.Now(); time.Since(start) < applyTime; nanosleep(fastPoll) {
		text, err := readProcFile(t.path("syscall"))
		if err != nil {
			break
		}
		if !bytes.HasPrefix(text, []byte("running")) {
			return parseSystemCall(string(text))
		}
	}
	return systemCall{}, false
}

// applyCPUTime is the CPU time after which a thread that a reply woke is
// assumed to have applied it.
const applyCPUTime = time.Millisecond

// awaitProgress waits until a woken thread has gone to sleep again, exited, or
// run for applyCPUTime. It returns false if none of these happens before the
// deadline.
func (t caller) awaitProgress(deadline time.Time) bool {
	return t.awaitWhile(func() bool { return isRunnable(uint32(t)) }, deadline)
}

// mayBeOpening reports whether the thread is runnable, or waits in a call that will keep the entry at the end of its path.
func (t caller) mayBeOpening() bool {
	text, err := readProcFile(t.path("syscall"))
	if err != nil {
		return t.busy()
	}
	call, _ := parseSystemCall(string(text))
	switch call.number {
	case oldOpen, unix.SYS_OPENAT, unix.SYS_OPENAT2, unix.SYS_EXECVE, unix.SYS_EXECVEAT, unix.SYS_CHDIR, unix.SYS_MOUNT, unix.SYS_MOVE_MOUNT:
		return true
	}
	return bytes.HasPrefix(text, []byte("running"))
}

// mayBeIn reports whether the thread is runnable, or waits in a call.
func (t caller) mayBeIn(call systemCall) bool {
	text, _ := readProcFile(t.path("syscall")) // a thread that has exited is in no call
	current, ok := parseSystemCall(string(text))
	return ok && current == call || bytes.HasPrefix(text, []byte("running"))
}

// awaitWhile is awaitProgress for another sign that the thread has not finished.
func (t caller) awaitWhile(unfinished func() bool, deadline time.Time) bool {
	start := t.processorTime()
	for ; unfinished() && t.processorTime()-start < applyCPUTime; nanosleep(4 * fastPoll) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

// processorTime is how long the thread has run; 0 if the kernel does not say.
func (t caller) processorTime() time.Duration {
	text, _ := readProcFile(t.path("schedstat"))
	first, _, _ := bytes.Cut(text, []byte(" "))
	ns, _ := strconv.ParseInt(string(first), 10, 64)
	return time.Duration(ns)
}

// busy reports whether the thread is runnable or waits for a kernel lock.
func (t caller) busy() bool {
	state := threadState(strconv.FormatUint(uint64(t), 10))
	return state == 'R' || state == 'D'
}

// readProcFile is os.ReadFile for code that may run on an isolated thread. Under
// `go test`, os.Open writes to a log whose descriptor is closed there.
func readProcFile(path string) ([]byte, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	file := os.NewFile(uintptr(fd), path)
	defer file.Close()
	return io.ReadAll(file)
}

// readMemory reports whether it could fill buf from the thread's memory.
func (t caller) readMemory(address uintptr, buf []byte) bool {
	local := []unix.Iovec{{Base: &buf[0]}}
	local[0].SetLen(len(buf))
	got, err := unix.ProcessVMReadv(int(t), local, []unix.RemoteIovec{{Base: address, Len: len(buf)}}, 0)
	return err == nil && got == len(buf)
}

package kernel

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"time"
)

// caller is the thread behind an open request, as /proc shows it. What is read there
// is the caller's to choose, and decides nothing about access.
type caller uint32

func (t caller) path(name string) string { return fmt.Sprintf("/proc/%d/%s", t, name) }

// systemCall is what a thread asks of the kernel.
type systemCall struct {
	number int
	args   [5]uint64
}

// parseSystemCall reads /proc/TID/syscall.
func parseSystemCall(text string) (s systemCall, ok bool) {
	_, err := fmt.Sscan(text, &s.number, &s.args[0], &s.args[1], &s.args[2], &s.args[3], &s.args[4])
	return s, err == nil && s.number >= 0
}

// systemCall reports false for a thread that this process may not trace, or cannot see.
func (t caller) systemCall() (systemCall, bool) {
	// Its request can be here before it has gone to sleep over it.
	for start := time.Now(); time.Since(start) < applyTime; nap(quickLook) {
		text, err := os.ReadFile(t.path("syscall"))
		if err != nil {
			break
		}
		if !bytes.HasPrefix(text, []byte("running")) {
			return parseSystemCall(string(text))
		}
	}
	return systemCall{}, false
}

// ranTime is how much processor time takes a thread that a reply has woken past applying it.
const ranTime = time.Millisecond

// awaitProgress waits until a thread that was woken has gone to sleep again, ended, or run
// for ranTime. It reports false if none of that is seen before the deadline.
func (t caller) awaitProgress(deadline time.Time) bool {
	for start := t.processorTime(); wantsProcessor(uint32(t)) && t.processorTime()-start < ranTime; nap(4 * quickLook) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

// processorTime is how long the thread has run; 0 if the kernel does not say.
func (t caller) processorTime() time.Duration {
	text, _ := os.ReadFile(t.path("schedstat"))
	first, _, _ := bytes.Cut(text, []byte(" "))
	ns, _ := strconv.ParseInt(string(first), 10, 64)
	return time.Duration(ns)
}

// busy reports whether the thread runs, wants to, or waits for a lock of the kernel.
func (t caller) busy() bool {
	state := threadState(strconv.FormatUint(uint64(t), 10))
	return state == 'R' || state == 'D'
}

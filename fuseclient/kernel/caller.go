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

// busy reports whether the thread runs, wants to, or waits for a lock of the kernel.
func (t caller) busy() bool {
	state := threadState(strconv.FormatUint(uint64(t), 10))
	return state == 'R' || state == 'D'
}

//go:build linux

package kernel

import (
	"bufio"
	"bytes"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// signalPoll is how often a thread's signals are checked again after a signal
// that is not in stopSignals interrupted its request. The kernel sends only one
// FUSE_INTERRUPT for a request and does not report later signals.
const signalPoll = 100 * time.Millisecond

// stopSignals are the signals that cancel a request: those with which users and
// supervisors stop a program. Any other fatal signal shows as a pending
// SIGKILL.
const stopSignals = 1<<(syscall.SIGHUP-1) | 1<<(syscall.SIGINT-1) | 1<<(syscall.SIGQUIT-1) |
	1<<(syscall.SIGABRT-1) | 1<<(syscall.SIGKILL-1) | 1<<(syscall.SIGTERM-1)

// interrupt handles FUSE_INTERRUPT for the request unique. It reports whether
// the request was there.
func (c *conn) interrupt(unique uint64) bool {
	c.mu.Lock()
	req := c.calls[unique]
	c.mu.Unlock()
	if req == nil {
		return false
	}
	// Any handled signal interrupts a blocking lock request, because programs
	// use alarm(2) to limit the wait.
	if req.op == opSetLockWait || hasStopSignal(req.pid) {
		c.cancelRequest(req)
	} else {
		c.watchSignals(req)
	}
	return true
}

// cancelRequest cancels a request, and answers it if it is parked.
func (c *conn) cancelRequest(req *request) {
	c.mu.Lock()
	parked := req.parked
	if parked {
		req.parked = false
		c.parked = slices.DeleteFunc(c.parked, func(r *request) bool { return r == req })
		delete(c.calls, req.unique)
		if req.watchDone != nil {
			close(req.watchDone)
			req.watchDone = nil
		}
	}
	c.cancelLocked(req)
	c.mu.Unlock()
	if parked {
		req.to.Send(errorReply(req.unique, syscall.EINTR))
		c.endPageLocker(req)
	}
}

// watchSignals polls the calling thread's signals until the request ends.
func (c *conn) watchSignals(req *request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[req.unique] != req || req.watchDone != nil || req.canceled {
		return
	}
	done := make(chan struct{})
	req.watchDone = done
	c.watchers.Go(func() {
		t := time.NewTicker(signalPoll)
		defer t.Stop()
		for {
			select {
			case <-done:
				return
			case <-req.cancel:
				return
			case <-t.C:
				if hasStopSignal(req.pid) {
					c.cancelRequest(req)
					return
				}
			}
		}
	})
}

// cancelIfKilled cancels a slow request if its process was killed by a signal
// and is now closing its files. The kernel waits for that reply
// uninterruptibly, so the process could not exit while the servers are
// unreachable. No one reads the reply, and buffered data is still published.
// The returned function stops the check.
func (c *conn) cancelIfKilled(unique uint64) (done func()) {
	t := time.AfterFunc(signalPoll, func() {
		c.mu.Lock()
		req := c.calls[unique]
		c.mu.Unlock()
		if req != nil && wasKilled(req.pid) {
			c.cancelRequest(req)
		}
	})
	return func() { t.Stop() }
}

// wasKilled reports whether a thread is exiting because of a signal.
func wasKilled(tid uint32) bool {
	stat, err := os.ReadFile("/proc/" + strconv.FormatUint(uint64(tid), 10) + "/stat")
	return err == nil && exitingBySignal(stat)
}

// Fields of /proc/pid/stat, counted from the state, which follows the name.
const (
	statFlags    = 6
	statExitCode = 49
	flagExiting  = 0x4 // PF_EXITING
	exitSignal   = 0x7f
)

// exitingBySignal reads /proc/pid/stat.
func exitingBySignal(stat []byte) bool {
	i := bytes.LastIndexByte(stat, ')') // the name may contain any character
	if i < 0 {
		return false
	}
	f := bytes.Fields(stat[i+1:])
	if len(f) <= statExitCode {
		return false
	}
	flags, err := strconv.ParseUint(string(f[statFlags]), 10, 32)
	if err != nil || flags&flagExiting == 0 {
		return false
	}
	code, err := strconv.ParseUint(string(f[statExitCode]), 10, 32)
	return err == nil && code&exitSignal != 0
}

// sleepsInKernel reports whether a thread of this process is blocked on a
// kernel lock (state D), as opposed to waiting for a CPU. A thread whose state
// cannot be read counts as blocked.
func sleepsInKernel(tid int64) bool {
	if tid == 0 {
		return false // not started
	}
	state := threadState(strconv.FormatInt(tid, 10))
	return state == 'D' || state == 0
}

// isRunnable reports whether a thread is running or waiting for a CPU (state
// R).
func isRunnable(tid uint32) bool {
	return threadState(strconv.FormatUint(uint64(tid), 10)) == 'R'
}

// threadState is the letter of a thread's state, 0 if it cannot be seen.
func threadState(tid string) byte {
	stat, err := readProcFile("/proc/" + tid + "/stat")
	if err != nil {
		return 0
	}
	_, state, _ := bytes.Cut(stat[max(0, bytes.LastIndexByte(stat, ')')):], []byte(" "))
	if len(state) == 0 {
		return 0
	}
	return state[0]
}

// hasStopSignal reports whether a thread has an unblocked stop signal pending.
// A thread in another pid namespace is assumed to have one, because an
// interrupted call is better than one that cannot be ended.
func hasStopSignal(tid uint32) bool {
	if tid == 0 {
		return true
	}
	status, err := os.ReadFile("/proc/" + strconv.FormatUint(uint64(tid), 10) + "/status")
	if err != nil {
		return true
	}
	return stopPending(status)
}

// stopPending reads /proc/pid/status.
func stopPending(status []byte) bool {
	pending, ok := pendingSignals(status)
	return !ok || pending&stopSignals != 0
}

// pendingSignals returns the signals in /proc/pid/status that are pending and not blocked.
func pendingSignals(status []byte) (pending uint64, ok bool) {
	var blocked uint64
	seen := 0
	s := bufio.NewScanner(bytes.NewReader(status))
	for s.Scan() {
		name, value, ok := bytes.Cut(s.Bytes(), []byte(":"))
		if !ok {
			continue
		}
		switch string(name) {
		case "SigPnd", "ShdPnd", "SigBlk":
			set, err := strconv.ParseUint(string(bytes.TrimSpace(value)), 16, 64)
			if err != nil {
				return 0, false
			}
			seen++
			if string(name) == "SigBlk" {
				blocked = set
			} else {
				pending |= set
			}
		}
	}
	return pending &^ blocked, seen == 3
}

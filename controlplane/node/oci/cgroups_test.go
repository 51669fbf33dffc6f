package oci

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/testing/need"
)

func (h *host) eventually(what string, done func() bool) {
	h.t.Helper()
	for deadline := time.Now().Add(waitLimit); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			h.t.Fatal("timed out waiting for", what)
		}
	}
}

// control reads the first of some cgroup files that a sandbox has.
func (h *host) control(id, files string) int {
	h.t.Helper()
	n, err := strconv.Atoi(h.exec(id, "cd /sys/fs/cgroup; cat "+files+" 2>/dev/null | sed 1q"))
	if err != nil {
		h.t.Fatal(files, err)
	}
	return n
}

func TestLimitsAndUsage(t *testing.T) {
	need.Time(t)
	h := newHost(t)
	h.start("limited")
	large := spec("roomy")
	large.MemoryMiB = 4096
	if _, err := h.Start(testContext(t), large); err != nil {
		t.Fatal(err)
	}
	if got := h.control("limited", "pids.max pids/pids.max"); got != 256 {
		t.Errorf("the limit is %d processes", got)
	}
	const weight, usage = "cpu.weight cpu/cpu.shares", "memory.current memory/memory.usage_in_bytes"
	if small, large := h.control("limited", weight), h.control("roomy", weight); large < 10*small {
		t.Errorf("the CPU weights are %d and %d", small, large)
	}
	h.exec("limited", "dd if=/dev/zero of=/tmp/file bs=1M count=48")
	if got := h.control("limited", usage); got < 48<<20 || got > 128<<20 {
		t.Errorf("with a file of 48 MiB it uses %d bytes", got)
	}
	if got := h.exec("limited", "dd if=/dev/zero of=/dev/null bs=200M count=1; echo $?"); !strings.Contains(got, "137") {
		t.Errorf("a process above the limit was not killed: %s", got)
	}
	if limited, roomy := oomKills("limited"), oomKills("roomy"); limited == 0 || roomy != 0 {
		t.Errorf("%d and %d kills are counted", limited, roomy)
	}
}

func TestFreezeSignalAndDelete(t *testing.T) {
	const id = "sleeper"
	h := newHost(t)
	s := h.start(id)
	freeze := func() {
		h.eventually("the freeze", func() bool {
			done, err := h.Freeze(id)
			if err != nil {
				t.Fatal(err)
			}
			return done
		})
	}
	ticks := func() int {
		text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(s.PID), "root/tmp/ticks"))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
		return len(text)
	}
	h.exec(id, "while sleep 0.01; do echo >>/tmp/ticks; done >/dev/null 2>&1 &")
	h.eventually("a tick", func() bool { return ticks() > 0 })
	freeze()
	before := ticks()
	time.Sleep(200 * time.Millisecond)
	if frozen, err := h.Frozen(id); !frozen || ticks() != before {
		t.Errorf("frozen: %v, %v; %d ticks since", frozen, err, ticks()-before)
	}
	if err := h.Thaw(id); err != nil {
		t.Fatal(err)
	}
	h.eventually("another tick", func() bool { return ticks() > before })

	if n, err := h.Signal(id, syscall.SIGTERM); n == 0 || err != nil {
		t.Errorf("signaled %d processes: %v", n, err)
	}
	h.eventually("their end", func() bool { n, err := h.Signal(id, 0); return n == 0 && err == nil })

	h.exec(id, "sleep 1000 >/dev/null 2>&1 &")
	freeze()
	if err := h.Delete(testContext(t), id); err != nil {
		t.Fatal(err)
	}
	h.leavesNothing(id)
}

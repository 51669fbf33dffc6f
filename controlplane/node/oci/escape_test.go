package oci

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/testing/need"
)

// attack runs one of testdata/inside's attempts in a sandbox.
func (h *host) attack(id, attempt string) string {
	h.t.Helper()
	return h.exec(id, programPath+" "+attempt)
}

// eachKind runs a test of isolation with ordinary sandboxes, and with nested ones.
func eachKind(t *testing.T, test func(t *testing.T, h *host)) {
	for _, nested := range []bool{false, true} {
		t.Run(fmt.Sprint("nested=", nested), func(t *testing.T) {
			h := newHost(t)
			h.nested, h.Runtime.cfg.AllowNested = nested, nested
			test(t, h)
		})
	}
}

func TestNoWayOut(t *testing.T) { eachKind(t, noWayOut) }

func noWayOut(t *testing.T, h *host) {
	victim := h.start("victim")
	h.start("attacker")
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("of the host"), 0o644); err != nil {
		t.Fatal(err)
	}
	attempts := []string{
		"module", "bpf", "io_uring", "keyctl", "userfaultfd", "syslog", "kexec", "reboot", "clock", "mknod", "rlimit",
		fmt.Sprintf("ptrace %d", os.Getpid()), fmt.Sprintf("ptrace %d", victim.PID),
		fmt.Sprintf("read /proc/%d/environ", victim.PID), fmt.Sprintf("read /proc/%d/environ", os.Getpid()),
		"read " + secret, "read " + h.path("victim") + "/record.json", "read /proc/kcore", "read /proc/timer_list",
		"write /proc/sysrq-trigger", "write /proc/sys/kernel/core_pattern", "write /proc/sys/kernel/hostname",
		"write /proc/sys/vm/drop_caches", "write /sys/kernel/mm/ksm/run", "write /sys/power/state",
		"write " + programPath, "write /proc/1/exe",
		"write /sys/fs/cgroup/memory.max", "write /sys/fs/cgroup/memory/memory.limit_in_bytes", "write /dev/fuse",
		"interfaces",
	}
	if h.nested { // it can make its mounts writable, so only the owners of the files protect them
		const remount = `for m in $(cut -d" " -f2 /proc/mounts); do mount -o remount,bind,rw $m 2>/dev/null; done; sed -n "\,` + programPath + `,p" /proc/mounts`
		if got := h.exec("attacker", remount); !strings.Contains(got, " rw") {
			t.Errorf("after remounting: %q", got)
		}
	} else {
		attempts = append(attempts, "mount", "fsopen", "remount", "umount", "unshare", "read /proc/keys")
	}
	for _, a := range attempts {
		if got := h.attack("attacker", a); !strings.HasPrefix(got, "refused") {
			t.Errorf("%s: %s", a, got)
		}
	}
	// Its own processes are all that it sees.
	if got := h.exec("attacker", "ls /proc"); strings.Contains(got, fmt.Sprintf("\n%d\n", victim.PID)) {
		t.Errorf("sees processes of others:\n%s", got)
	}
}

func TestHostIsOutOfReach(t *testing.T) {
	need.Time(t)
	eachKind(t, hostIsOutOfReach)
}

func hostIsOutOfReach(t *testing.T, h *host) {
	h.start("one")
	h.start("two")
	service, err := net.Listen("tcp", "0.0.0.0:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { service.Close() })
	port := service.Addr().(*net.TCPAddr).Port
	own, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	tried := 0
	for _, a := range own {
		ip := a.(*net.IPNet).IP
		if ip.To4() == nil {
			continue
		}
		tried++
		if got := h.attack("one", fmt.Sprintf("connect %s:%d", ip, port)); !strings.HasPrefix(got, "refused") {
			t.Errorf("the host's %s is reached: %s", ip, got)
		}
	}
	if tried < 3 { // loopback and the links of two sandboxes
		t.Errorf("only %d addresses tried", tried)
	}
}

func TestSandboxesDoNotReachEachOther(t *testing.T) { eachKind(t, sandboxesDoNotReachEachOther) }

func sandboxesDoNotReachEachOther(t *testing.T, h *host) {
	h.start("one")
	h.start("two")
	h.exec("two", programPath+" serve 7777 >/dev/null 2>&1 &")
	rec, err := h.read("two")
	if err != nil {
		t.Fatal(err)
	}
	_, address := network.Addresses(rec.Slot)
	ctx := testContext(t)
	for { // the host reaches it once it listens
		c, err := new(net.Dialer).DialContext(ctx, "tcp", address.String()+":7777")
		if err == nil {
			c.Close()
			break
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
	if got := h.attack("one", "connect "+address.String()+":7777"); !strings.HasPrefix(got, "refused") {
		t.Error(got)
	}
}

func TestBombsStayInside(t *testing.T) { eachKind(t, bombsStayInside) }

func bombsStayInside(t *testing.T, h *host) {
	if len(h.controllers) < 2 {
		t.Skip("this host has no control groups for memory and processes")
	}
	h.start("bomber")
	h.start("neighbour")
	if got := h.attack("bomber", "memorybomb"); strings.HasPrefix(got, "done") {
		t.Errorf("took more memory than it has: %s", got)
	}
	h.attack("bomber", "fork")
	if got := h.exec("neighbour", "echo well"); got != "well" {
		t.Errorf("neighbour says %q", got)
	}
	all, err := h.List(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range all {
		if s.Phase != node.Running {
			t.Errorf("%+v", s)
		}
	}
}

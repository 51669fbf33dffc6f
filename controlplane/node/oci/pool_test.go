package oci

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/internal/pool"
	"agentdrive/internal/errs"
)

// fill brings a pool to a size, and returns the records of its warm sandboxes.
func (h *host) fill(image string, size int) (waiting []record) {
	h.t.Helper()
	h.t.Cleanup(func() {
		if err := pool.Fill(context.Background(), &h.warmPools, nil); err != nil {
			h.t.Error(err)
		}
	})
	if err := pool.Fill(testContext(h.t), &h.warmPools, []node.Pool{{Image: image, MemoryMiB: 128, Size: size}}); err != nil {
		h.t.Fatal(err)
	}
	for _, s := range h.warmPools.Waiting() {
		waiting = append(waiting, s.Value)
	}
	return waiting
}

func TestPooledSandboxEqualsAFreshOne(t *testing.T) {
	h := newHost(t)
	h.Runtime.cfg.Egress = &egress.Proxy{}
	const describe = `b=busybox; $b hostname; $b env | $b sort; cat /proc/1/environ /proc/1/cmdline /proc/self/limits /proc/self/cgroup /etc/hostname /etc/hosts
		$b grep -E '^(Cap|Seccomp|NoNew|Umask|SigIgn|SigBlk|Uid|Gid)' /proc/self/status; $b stat -c '%n %a %u' /etc/*; pwd; $b ls /proc/self/fd
		$b cut -d' ' -f5,6 /proc/self/mountinfo; $b netstat -ltn | $b sort; cd /sys/fs/cgroup; cat memory.max pids.max memory/memory.limit_in_bytes pids/pids.max 2>/dev/null`
	s := spec("same")
	s.Env, s.Egress = []node.Env{{Name: "TOKEN", Value: "secret"}}, &node.Egress{Allowed: []string{"example.invalid"}}
	var views []string
	for size := range 2 {
		waiting := h.fill(testImage, size)
		st, err := h.Start(testContext(t), s)
		if err != nil || size > 0 && st.PID != waiting[0].PID {
			t.Fatalf("started %+v, %v; the warm sandboxes were %+v", st, err, waiting)
		}
		if caller := CallerOf(uint32(firstID + slotOf(h.path(s.ID))*idsEach)); caller.ID != s.ID {
			t.Errorf("the platform takes the sandbox for %+v", caller)
		}
		view := h.exec(s.ID, describe)
		links, _ := netlink.LinkList()
		for _, link := range links {
			view += fmt.Sprintln("device group", link.Attrs().Group)
		}
		views = append(views, view)
		if h.CanFreeze() {
			if frozen, err := h.Freeze(s.ID); !frozen || errors.Join(err, h.Thaw(s.ID)) != nil {
				t.Errorf("frozen: %v, %v", frozen, err)
			}
		}
		if err := h.Delete(testContext(t), s.ID); err != nil {
			t.Fatal(err)
		}
		for _, rec := range append(waiting, record{ID: s.ID}) {
			h.leavesNothing(rec.ID)
		}
	}
	if views[0] != views[1] || strings.Count(views[0], "TOKEN=secret") != 2 || !strings.Contains(views[0], ":443") {
		t.Errorf("fresh:\n%s\npooled:\n%s", views[0], views[1])
	}
}

func TestPoolServesOnlyWhatFits(t *testing.T) {
	h := newHost(t)
	warm := h.fill(testImage, 1)[0]
	for id, change := range map[string]func(*node.Spec){
		"memory":    func(s *node.Spec) { s.MemoryMiB++ },
		"image":     func(s *node.Spec) { s.Image = workImage },
		"netadmin":  func(s *node.Spec) { s.NetAdmin = true },
		"variables": func(s *node.Spec) { s.Env = []node.Env{{Name: "LARGE", Value: strings.Repeat("x", largeEnv)}} },
	} {
		s := spec(id)
		change(&s)
		if st, err := h.Start(testContext(t), s); err != nil || st.PID == warm.PID {
			t.Errorf("%s: %+v, %v", id, st, err)
		}
	}
	if list, err := h.List(testContext(t)); len(list) != 4 {
		t.Errorf("listed %+v, %v", list, err)
	}

	refused := spec("refused")
	refused.Env = []node.Env{{Name: "BL_SANDBOX_USER", Value: "missing"}}
	if _, err := h.Start(testContext(t), refused); !errs.Is(err, errs.Invalid) {
		t.Errorf("an unknown user: %v", err)
	}
	h.leavesNothing(warm.ID)
	h.leavesNothing(refused.ID)
}

func TestPoolReplacesUselessSandboxes(t *testing.T) {
	h := newHost(t)
	outdated := h.fill(workImage, 1)[0]
	killed := h.fill(testImage, 1)[0]
	h.leavesNothing(outdated.ID)
	if err := emptyCgroups(testContext(t), h.cfg.cgroupOf(killed.ID)); err != nil {
		t.Fatal(err)
	}
	for killed.alive() { // it leaves its cgroups just before it has ended
		runtime.Gosched()
	}
	h.start("fresh")
	if err := pool.Fill(testContext(t), &h.warmPools, nil); !errs.Is(err, errs.Unavailable) {
		t.Errorf("the end of a warm sandbox is reported as %v", err)
	}
	h.leavesNothing(killed.ID)
}

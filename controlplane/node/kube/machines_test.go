package kube

import (
	"context"
	"fmt"
	"io"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/disks"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

// memories is a node.StateStore.
type memories struct{ sync.Map }

func (m *memories) Write(context.Context, string, func(io.Writer) error) (int64, error) {
	panic("only nodes write")
}

func (m *memories) Read(_ context.Context, owner string, read func(io.Reader) error) error {
	text, found := m.Load(owner)
	if !found {
		return errs.E("", errs.NotExist, "no memory", nil)
	}
	return read(strings.NewReader(text.(string)))
}

func (m *memories) Delete(_ context.Context, owner string) error {
	m.Map.Delete(owner)
	return nil
}

// machineCluster is a cluster whose pods start and end by themselves. A machine's memory is the UID of its first pod.
type machineCluster struct {
	*cluster
	memories memories

	// These are guarded by mu.
	machines map[string]podhost.Machine // by UID
	memory   map[string]string          // by UID
	nodes    []string                   // on which pods are placed, the first if possible
	unfit    string                     // the node that loads no memory
	pods     []*corev1.Pod              // in the order of their creation
}

func newMachineCluster(t *testing.T) *machineCluster {
	c := &machineCluster{cluster: newCluster(t), machines: map[string]podhost.Machine{}, memory: map[string]string{}, nodes: []string{"one"}}
	c.config.KubeletDir, c.config.VM, c.config.Memories = "/var/lib/kubelet", &VMSettings{HibernateAfter: "off"}, &c.memories
	c.answerForMachine = c.answer
	var kubelet sync.WaitGroup
	kubelet.Go(func() {
		for ; t.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
			c.manage("box")
		}
	})
	t.Cleanup(kubelet.Wait)
	return c
}

// manage plays the scheduler and the kubelet.
func (c *machineCluster) manage(id string) {
	switch p := c.api.pod(id); {
	case p == nil:
	case p.DeletionTimestamp != nil && (p.Spec.NodeName == "" || slices.Contains(c.callsFor(p), podhost.OpEnd)):
		c.api.remove(id)
	case p.Spec.NodeName == "" && len(p.Status.Conditions) == 0:
		c.mu.Lock()
		fitting := slices.DeleteFunc(slices.Clone(c.nodes), func(name string) bool { return strings.Contains(p.Spec.Affinity.String(), "["+name+"]") })
		c.mu.Unlock()
		if len(fitting) == 0 {
			c.api.setStatus(id, corev1.PodStatus{Conditions: []corev1.PodCondition{
				{Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Message: "no node matches"},
			}})
			return
		}
		c.changePod(id, func(p *corev1.Pod) { p.Spec.NodeName = fitting[0] })
		c.change(func() { c.pods = append(c.pods, c.api.pod(id)) })
		c.runPod(id)
	}
}

func (c *machineCluster) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *machineCluster) changePod(id string, change func(*corev1.Pod)) {
	c.api.mu.Lock()
	defer c.api.mu.Unlock()
	p := c.api.pods[podPrefix+id].DeepCopy()
	change(p)
	c.api.publish(watch.Modified, p)
}

func (c *machineCluster) evict(id string) {
	c.changePod(id, func(p *corev1.Pod) {
		grace := p.Spec.TerminationGracePeriodSeconds
		p.DeletionGracePeriodSeconds, p.DeletionTimestamp = grace, &metav1.Time{Time: time.Now().Add(time.Duration(*grace) * time.Second)}
	})
}

// nthPod waits for a pod to be placed, counting from 0.
func (c *machineCluster) nthPod(n int) (p *corev1.Pod) {
	c.Helper()
	c.eventually(fmt.Sprint("pod ", n), func() bool {
		c.change(func() {
			if n < len(c.pods) {
				p = c.pods[n]
			}
		})
		return p != nil
	})
	return p
}

// answer needs c.mu.
func (c *machineCluster) answer(ctx context.Context, op string, r podhost.Request) (any, error) {
	stream, _ := ctl.StreamOf(ctx)
	switch op {
	case podhost.OpStart:
		memory, _ := io.ReadAll(stream)
		if !r.Machine.Restore {
			memory = []byte(r.Pod)
		} else if c.pods[len(c.pods)-1].Spec.NodeName == c.unfit {
			return nil, errs.E("", errs.Mismatch, "it needs a processor with avx2", nil)
		}
		c.machines[r.Pod], c.memory[r.Pod], c.frozen[r.Pod] = r.Machine, string(memory), r.Machine.Restore
		fmt.Fprint(stream, `["emulated"]`)
	case podhost.OpHibernate:
		return c.hibernate(r.Pod), nil
	case podhost.OpThaw:
		if slices.Contains(c.status.Hibernated, r.Pod) {
			return nil, errs.E("", errs.Busy, "it is being hibernated", nil)
		}
		c.frozen[r.Pod] = false
	case podhost.OpFreeze:
		c.frozen[r.Pod] = true
		return true, nil
	case podhost.OpEgress:
		return c.status.Started, nil
	case podhost.OpMount:
		return false, c.refusal
	}
	return nil, nil
}

// hibernate needs c.mu.
func (c *machineCluster) hibernate(pod string) *podhost.Hibernation {
	s := c.machines[pod].Spec
	if kindOf(s) != sandboxKind {
		return nil
	}
	c.memories.Store(s.ID, c.memory[pod])
	c.status.Hibernated = append(slices.Clone(c.status.Hibernated), pod)
	return &podhost.Hibernation{Hibernation: node.Hibernation{Spec: s, WasAwake: !c.frozen[pod]}}
}

func (c *machineCluster) startWithDrive(b *Backend, s node.Spec) *corev1.Pod {
	c.Helper()
	state, err := b.Start(c.Context(), s)
	check(c.T, err)
	if state.Isolation != node.IsolationVM || !slices.Equal(state.Weaker, []string{"emulated"}) {
		c.Errorf("it started as %+v", state)
	}
	check(c.T, b.Drives.Mount(c.Context(), s.ID, node.DriveMount{Drive: "d", MountPath: "/d"}))
	return c.nthPod(0)
}

// idle lets the sandbox hibernate from standby, and waits until it has no pod.
func (c *machineCluster) idle(b *Backend) {
	c.Helper()
	_, err := podRuntime{b}.Freeze("box")
	check(c.T, err)
	_, err = b.Move(c.Context(), "box", func() bool { return true })
	check(c.T, err)
	c.awaitNoPod()
}

func (c *machineCluster) awaitNoPod() {
	c.Helper()
	c.eventually("the end of the pod", func() bool { return c.api.pod("box") == nil })
}

func request(b *Backend) string {
	answer := httptest.NewRecorder()
	b.ServeSandbox("box", answer, httptest.NewRequest("GET", "/process", nil))
	return answer.Body.String()
}

// wantContinued checks that a pod runs the memory of the first, which nothing can start again.
func (c *machineCluster) wantContinued(b *Backend, p *corev1.Pod) {
	c.Helper()
	if answer := request(b); answer != "box" {
		c.Fatalf("the sandbox answers %q", answer)
	}
	calls := c.callsFor(p)
	if mount := slices.Index(calls, podhost.OpMount); mount < 0 || mount > slices.Index(calls, podhost.OpThaw) {
		c.Errorf("it must get its drive before it is thawed: %v", calls)
	}
	_, saved := c.memories.Load("box")
	_, err := b.hibernations.records.Get(c.Context(), scope, "box")
	c.change(func() {
		if uid := string(p.UID); c.memory[uid] != string(c.pods[0].UID) || !c.machines[uid].Own || saved || err == nil {
			c.Errorf("the memory is %q; it is still saved: %v, with a record: %v", c.memory[uid], saved, err == nil)
		}
	})
}

func TestEvictedMachineContinuesInAnotherPod(t *testing.T) {
	c := newMachineCluster(t)
	b, stop := c.elect()
	c.startWithDrive(b, workload("box"))
	c.evict("box")
	c.wantContinued(b, c.nthPod(1))

	stop() // a drain evicts the leader too
	c.evict("box")
	b, _ = c.elect()
	c.wantContinued(b, c.nthPod(2))
}

func TestReconciliationDoesNotWaitForAMove(t *testing.T) {
	c := newMachineCluster(t)
	b, _ := c.elect()
	c.startWithDrive(b, workload("box"))
	c.delays.Store(podhost.OpHibernate, func() { b.AllowStandby("box") }) // it would wait for this call
	c.evict("box")
	c.wantContinued(b, c.nthPod(1))
}

func TestHibernatedSandboxHasNoPod(t *testing.T) {
	c := newMachineCluster(t)
	b, stop := c.elect()
	c.startWithDrive(b, workload("box"))
	c.idle(b)
	rules := &node.Egress{Allowed: []string{"api.test"}}
	check(t, b.EgressSetter().SetEgress("box", rules))
	stop()
	b, _ = c.elect()
	c.awaitState(b, "box", node.Running, "")
	if answer := request(b); !b.InStandby("box") || !strings.Contains(answer, "rules are not in force") {
		t.Errorf("before the new leader has its rules, it answers %q", answer)
	}
	check(t, b.EgressSetter().SetEgress("box", rules))
	request(b)
	c.wantContinued(b, c.nthPod(1))
	if calls := strings.Join(c.callsFor(c.nthPod(1)), " "); !strings.HasPrefix(calls, "image egress start") {
		t.Errorf("its rules must come first: %s", calls)
	}

	c.idle(b)
	check(t, b.Delete(t.Context(), "box"))
	c.awaitState(b, "box", "", "")
	if _, saved := c.memories.Load("box"); saved {
		t.Error("its memory is left")
	}
}

func TestNextLeaderRecordsAHibernation(t *testing.T) {
	c := newMachineCluster(t)
	b, stop := c.elect()
	p := c.startWithDrive(b, workload("box"))
	stop()
	c.change(func() { c.hibernate(string(p.UID)) })
	b, _ = c.elect()
	c.wantContinued(b, c.nthPod(1))
}

func TestFailedWakeKeepsTheMemory(t *testing.T) {
	c := newMachineCluster(t)
	b, stop := c.elect()
	c.startWithDrive(b, workload("box"))
	c.idle(b)
	c.change(func() { c.unfit = "one" })
	if answer := request(b); !strings.Contains(answer, "node one cannot run it (it needs a processor with avx2)") {
		t.Errorf("without a compatible node, it answers %q", answer)
	}
	c.awaitNoPod()

	c.change(func() { c.nodes = []string{"one", "two"} })
	c.refuse(errs.E("", errs.IO, "no drive", nil))
	c.delays.Store(podhost.OpMount, func() { go stop() }) // the leader dies while it wakes the sandbox
	if answer := request(b); !strings.Contains(answer, "no drive") {
		t.Errorf("without its drive, it answers %q", answer)
	}
	stop()
	c.refuse(nil)
	b, _ = c.elect()
	c.awaitNoPod()
	if calls := c.callsFor(c.nthPod(3)); slices.Contains(calls, podhost.OpThaw) {
		t.Errorf("a guest ran whose saved memory still counts: %v", calls)
	}
	request(b)
	c.wantContinued(b, c.nthPod(5))
}

// The pod of a lost node is removed without a call to it.
func TestLostMachineIsNotContinued(t *testing.T) {
	c := newMachineCluster(t)
	b, _ := c.elect()
	p := c.startWithDrive(b, workload("box"))
	c.memories.Store("box", string(p.UID)) // of an attempt that the node has given up
	c.api.remove("box")
	c.awaitState(b, "box", "", "")
	_, err := b.Start(t.Context(), workload("box"))
	check(t, err)
	uid := string(c.nthPod(1).UID)
	c.change(func() {
		if c.machines[uid].Restore {
			t.Error("it returned to memory from which it had run on")
		}
	})
}

func TestEvictedTaskIsFlushed(t *testing.T) {
	c := newMachineCluster(t)
	b, _ := c.elect()
	s := workload("box")
	s.Holder = "job:box"
	p := c.startWithDrive(b, s)
	c.eventually("the first supervision of its node, which mounts all drives again", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.node(nodeIP).daemon != 0
	})
	c.changePod("box", func(p *corev1.Pod) { p.Spec.TerminationGracePeriodSeconds = new(int64(120)) }) // as `kubectl drain --grace-period` does
	c.evict("box")
	c.awaitNoPod()
	if calls := strings.Join(c.callsFor(p), " "); !strings.Contains(calls, "signal release end") {
		t.Errorf("its node was asked for %s", calls)
	}
}

// A drive that was mounted after the flush would take writes that end with the machine.
func TestEvictedTaskGetsNoMountAfterItsFlush(t *testing.T) {
	c := newMachineCluster(t)
	b, _ := c.elect()
	s := workload("box")
	s.Holder = "job:box"
	p := c.startWithDrive(b, s)
	remounted := make(chan error, 1)
	c.delays.Store(podhost.OpRelease, func() {
		go func() { remounted <- b.Drives.Remount(t.Context(), "box") }() // as for a new mount daemon or leader
		time.Sleep(100 * time.Millisecond)
	})
	c.changePod("box", func(p *corev1.Pod) { p.Spec.TerminationGracePeriodSeconds = new(int64(120)) })
	c.evict("box")
	c.awaitNoPod()
	check(t, <-remounted)
	if calls := strings.Join(c.callsFor(p), " "); !strings.HasSuffix(calls, "release end") {
		t.Errorf("its node was asked for %s", calls)
	}
	if mounts, err := b.Drives.Mounts(t.Context(), "box"); len(mounts) != 1 {
		t.Errorf("its replacement would get the drives %v: %v", mounts, err)
	}
}

func TestHibernationKeepsAllVolumes(t *testing.T) {
	c := newMachineCluster(t)
	s, disk := c.withVolume("box")
	s.Volumes = append(s.Volumes, node.VolumeMount{Name: "scratch", MountPath: "/s", EphemeralMiB: 16})
	scratch := volumes.Ref{Workspace: disks.EphemeralWorkspace("box"), Name: "scratch"}
	b, _ := c.elect()
	c.startWithDrive(b, s)
	_, err := b.Catalog.Create(t.Context(), scratch, volumes.Meta{}, volumes.Spec{Size: volumes.MinSize}, nil) // as its node would
	check(t, err)
	_, err = b.Catalog.Delegate(t.Context(), disk, volumes.OpenOptions{Holder: s.Holder, Token: volumes.NewToken()})
	check(t, err)
	c.delays.Store(podhost.OpEnd, func() {
		if v, err := b.Catalog.Get(t.Context(), disk); err != nil || v.Status.Reserved.Workload != "box" {
			t.Errorf("the pod ends before its volume is reserved: %v", err)
		}
	})
	c.idle(b)
	_, err = b.Catalog.Delete(t.Context(), disk, false)
	c.wantError(err, "hibernated")
	_, err = b.Catalog.Get(t.Context(), scratch)
	check(t, err)

	check(t, b.Delete(t.Context(), "box"))
	_, err = b.Catalog.Delete(t.Context(), disk, false)
	check(t, err)
	if _, err = b.Catalog.Get(t.Context(), scratch); !errs.Is(err, errs.NotExist) {
		t.Errorf("the ephemeral volume is left: %v", err)
	}
}

func TestMachineRefusals(t *testing.T) {
	c := newMachineCluster(t)
	b, _ := c.elect()
	s := workload("box")
	s.NetAdmin = true
	_, err := b.Start(t.Context(), s)
	c.wantError(err, "iptables")
	c.wantError(b.CheckSaved(node.Saved{}), "that of a container")
	c.config.VM.HibernateAfter = "soon"
	c.wantError(c.config.check(), "hibernateAfter")
}

func TestWaitingRequestsShareAFailedWake(t *testing.T) {
	c := newMachineCluster(t)
	b, _ := c.elect()
	c.startWithDrive(b, workload("box"))
	c.idle(b)
	c.change(func() { c.unfit = "one" })
	const count = 8
	var requests sync.WaitGroup
	for range count {
		requests.Go(func() {
			if answer := request(b); !strings.Contains(answer, "avx2") {
				t.Errorf("it answers %q", answer)
			}
		})
	}
	requests.Wait()
	c.change(func() {
		if attempts := len(c.pods) - 1; attempts >= count {
			t.Errorf("%d requests made %d attempts, one after another", count, attempts)
		}
	})
}

package kube

import (
	"context"
	"fmt"
	"io"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/disks"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/volumes"
)

func (c *cluster) awaitCalls(p *corev1.Pod, want string) {
	c.Helper()
	c.eventually("the calls "+want, func() bool { return strings.Join(c.callsFor(p), " ") == want })
}

func (c *cluster) refuse(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refusal = err
}

func TestRulesComeBeforeTheBootAndReturnWithTheAgent(t *testing.T) {
	c := newCluster(t)
	b, _ := c.elect()
	s := workload("box")
	s.Egress = &node.Egress{Allowed: []string{"api.test"}}
	p, _ := c.start(b, s)
	check(t, b.EgressSetter().SetEgress("box", s.Egress))
	c.awaitCalls(p, "egress boot")
	c.changeNode(func(s *podhost.Status) { s.Started++ })
	c.awaitCalls(p, "egress boot egress")

	c.refuse(errs.E("", errs.Unsupported, "no firewall", nil))
	s.ID = "open"
	result := c.beginStart(t.Context(), b, s)
	booted := c.runPod("open")
	c.wantError(<-result, "no firewall")
	if len(booted) > 0 {
		t.Error("the workload runs without its rules")
	}
	s.NetAdmin = true
	_, err := b.Start(t.Context(), s)
	c.wantError(err, "can change its own firewall")
}

func TestFrozenPodIsThawed(t *testing.T) {
	c := newCluster(t)
	b, stop := c.elect()
	p, _ := c.start(b, workload("box"))
	freeze := func() {
		t.Helper()
		if frozen, err := (podRuntime{b}).Freeze("box"); !frozen || err != nil {
			t.Fatal(frozen, err)
		}
	}
	freeze()
	check(t, podRuntime{b}.Thaw("box"))
	c.awaitCalls(p, "boot freeze thaw")

	freeze()
	stop()
	b, _ = c.elect()
	c.awaitCalls(p, "boot freeze thaw freeze thaw")

	c.eventually("the adoption", func() bool { p, _ := b.pods.cached("box"); return b.isBooted(p) })
	freeze()
	evicted, _ := b.pods.cached("box")
	check(t, b.pods.delete(t.Context(), evicted))
	c.awaitCalls(p, "boot freeze thaw freeze thaw freeze thaw")
}

func TestSavedPodStartsAgain(t *testing.T) {
	c := newCluster(t)
	c.config.KubeletDir = "/var/lib/kubelet"
	b, _ := c.elect()
	p, _ := c.start(b, workload("box"))
	var files strings.Builder
	_, err := b.Save(t.Context(), "box", &files, true, func() error { return io.ErrShortWrite })
	c.wantError(err, "short write")
	c.awaitCalls(p, "root boot pause thaw")
	saved, err := b.Save(t.Context(), "box", &files, true, func() error { return nil })
	check(t, err)
	c.awaitCalls(p, "root boot pause thaw pause save")
	check(t, b.Continue("box"))
	c.awaitCalls(p, "root boot pause thaw pause save thaw")

	s := workload("fork")
	s.Image, s.From = "gone", &node.Origin{Saved: saved, Read: func(_ context.Context, read func(io.Reader) error) error {
		return read(strings.NewReader(files.String()))
	}}
	fork, boot := c.start(b, s)
	if fork.Spec.Containers[0].Image != p.Spec.Containers[0].Image || !strings.Contains(fmt.Sprint(boot.Env), "FROM image") {
		t.Errorf("the fork has the image %s, and %v", fork.Spec.Containers[0].Image, boot.Env)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if string(c.restored) != "files of "+string(p.UID) {
		t.Errorf("the fork has %q", c.restored)
	}
}

func TestOnlyTheRootVolumeOutlivesItsPod(t *testing.T) {
	c := newCluster(t)
	c.config.KubeletDir = "/var/lib/kubelet"
	s, _ := c.withVolume("box")
	s.Volumes = []node.VolumeMount{{Name: node.RootVolume, MountPath: "/", EphemeralMiB: 16}, {Name: "scratch", MountPath: "/s", EphemeralMiB: 16}}
	b, stop := c.elect()
	c.start(b, s)
	for _, m := range s.Volumes { // as its node would
		ref := volumes.Ref{Workspace: disks.EphemeralWorkspace("box"), Name: m.Name}
		_, err := b.Catalog.Create(t.Context(), ref, volumes.Meta{}, volumes.Spec{Size: volumes.MinSize}, nil)
		check(t, err)
		_, err = b.Catalog.Delegate(t.Context(), ref, volumes.OpenOptions{Holder: s.Holder, Token: volumes.NewToken()})
		check(t, err)
	}
	left := func() []*volumes.Volume {
		list, err := b.Catalog.List(t.Context(), disks.EphemeralWorkspace("box"))
		check(t, err)
		return list
	}
	stop()
	c.api.remove("box")
	b, _ = c.elect()
	c.start(b, s)
	if list := left(); len(list) != 1 || list[0].Name != node.RootVolume || list[0].Status.Holder != nil {
		t.Errorf("the next pod finds %+v", list)
	}
	c.refuse(errs.E("", errs.Unsupported, "no overlay", nil))
	if _, err := b.replaceRoot(t.Context(), &pod{hostIP: nodeIP}, s); !errs.Is(err, errs.Unavailable) {
		t.Errorf("on a node that cannot use the volume, a restart would not be repeated: %v", err)
	}
	c.refuse(nil)
	c.api.remove("box")
	check(t, b.Suspend(t.Context(), "box"))
	if len(left()) != 1 {
		t.Error("a suspended sandbox has lost its files")
	}
	check(t, b.Delete(t.Context(), "box"))
	if len(left()) != 0 {
		t.Error("a deleted sandbox has left its volume")
	}
}

// runFreePod waits for a pod of a pool that is pending, runs it, and returns its key.
func (c *cluster) runFreePod(b *Backend) (key string) {
	c.Helper()
	c.eventually("a pod for the pool", func() bool {
		for _, p := range b.pods.matching(func(p *pod) bool { return p.isFree() && p.container == "" }) {
			key = p.key
		}
		return key != ""
	})
	c.runPod(key)
	c.eventually("that pod to run", func() bool { p, _ := b.pods.cached(key); return p.container != "" })
	return key
}

func TestPoolLendsEachPodOnce(t *testing.T) {
	need.Time(t)
	c := newCluster(t)
	c.config.KubeletDir, c.config.Pools = "/var/lib/kubelet", []Pool{{Image: "base", MemoryMiB: 256, Size: 1}}
	b, stop := c.elect()
	first := c.runFreePod(b)
	for id, change := range map[string]func(*node.Spec){
		"larger": func(s *node.Spec) { s.MemoryMiB++ }, "polite": func(s *node.Spec) { s.Grace = time.Minute },
	} {
		s := workload(id)
		change(&s)
		c.start(b, s) // in a pod of its own
	}
	_, err := b.Start(t.Context(), workload("box"))
	check(t, err)
	if c.api.pod("box") != nil || c.api.pod(first).Labels["agentdrive/name"] != "box" {
		t.Fatalf("the pool's pod has the labels %v", c.api.pod(first).Labels)
	}
	second := c.runFreePod(b)

	stop()
	b, stop = c.elect()
	c.awaitState(b, "box", node.Running, "")
	answer := httptest.NewRecorder()
	NewRemote(c.config.Key).Serve("box", b.Locate("box"), answer, httptest.NewRequest("GET", "/process", nil))
	if states, _ := b.List(t.Context()); answer.Body.String() != first || slices.ContainsFunc(states, func(s node.State) bool { return s.ID == second }) {
		t.Errorf("another replica gets %q, and the leader lists %v", answer.Body, states)
	}

	c.api.remove(first) // as an eviction does
	c.awaitState(b, "box", "", "")
	_, err = b.Start(t.Context(), workload("box"))
	check(t, err)
	deleted := inBackground(func() error { return b.Delete(t.Context(), "box") })
	c.awaitDeletion(second)
	c.api.remove(second)
	check(t, <-deleted)
	if _, err := b.pools.claims.Get(t.Context(), scope, "box"); !errs.Is(err, errs.NotExist) {
		t.Errorf("the claim is left: %v", err)
	}

	third := c.runFreePod(b)
	stop()
	c.config.Pools = nil
	c.elect()
	c.awaitDeletion(third)
}

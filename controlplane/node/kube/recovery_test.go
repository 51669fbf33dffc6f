package kube

import (
	"fmt"
	"strings"
	"testing"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

func newClusterWithPool(t *testing.T) *cluster {
	c := newCluster(t)
	c.config.KubeletDir, c.config.Pools = "/var/lib/kubelet", []Pool{{Image: "base", MemoryMiB: 256, Size: 1}}
	return c
}

// A drain evicts the leader together with the sandboxes.
func TestNextLeaderThawsAnEvictedPod(t *testing.T) {
	c := newCluster(t)
	b, stop := c.elect()
	p, _ := c.start(b, workload("box"))
	_, err := podRuntime{b}.Freeze("box")
	check(t, err)
	stop()
	evicted, _ := b.pods.cached("box")
	check(t, b.pods.delete(t.Context(), evicted))
	c.elect()
	c.awaitCalls(p, "boot freeze thaw")
}

func TestLatePodDoesNotHideThatOfAPool(t *testing.T) {
	c := newClusterWithPool(t)
	b, _ := c.elect()
	key := c.runFreePod(b)
	_, err := b.Start(t.Context(), workload("box"))
	check(t, err)
	late, err := b.pods.create(t.Context(), b.podSpec(workload("box"), stored{})) // as a deposed leader can
	check(t, err)
	c.eventually("the late pod", func() bool { return len(b.pods.matching(func(p *pod) bool { return p.uid == late.uid })) > 0 })
	if p, _ := b.pods.cached("box"); p.key != key {
		t.Errorf("the workload runs in the pod %s, and has the pod %s", key, p.key)
	}
}

func TestStaleClaimIsReplaced(t *testing.T) {
	c := newClusterWithPool(t)
	b, stop := c.elect()
	key := c.runFreePod(b)
	check(t, b.pools.claims.Create(t.Context(), &kernel.Resource[claim, struct{}]{Workspace: scope, Name: "box", Spec: claim{"gone"}}))
	_, err := b.Start(t.Context(), workload("box"))
	check(t, err)
	stop()
	b, _ = c.elect()
	if p, _ := b.pods.cached("box"); p == nil || p.key != key {
		t.Errorf("the next leader would start a second copy: it finds %+v", p)
	}
}

func TestPoolOnANodeThatCannotReplaceRoots(t *testing.T) {
	c := newClusterWithPool(t)
	b, _ := c.elect()
	c.runFreePod(b)
	c.refuse(errs.E("", errs.Unsupported, "operation root", nil))
	state, err := b.Start(t.Context(), workload("box"))
	check(t, err)
	if text := fmt.Sprint(state.Weaker); !strings.Contains(text, "snapshotted") || !strings.Contains(text, "host name") {
		t.Errorf("its events say %s", text)
	}
}

// The sandbox service never repeats a start that is unsupported.
func TestEvictionDuringAStartIsNotFinal(t *testing.T) {
	c := newCluster(t)
	c.config.KubeletDir = "/var/lib/kubelet"
	b, _ := c.elect()
	s := workload("box")
	s.Volumes = []node.VolumeMount{{Name: node.RootVolume, MountPath: "/", EphemeralMiB: 16}}
	c.refuse(errs.E("", errs.Unsupported, "the node cannot see the workload's first process", nil))
	result := c.beginStart(t.Context(), b, s)
	func() {
		c.mu.Lock() // holds up the node's agent
		defer c.mu.Unlock()
		c.runPod("box")
		c.eventually("a call to the node", func() bool { b.mu.Lock(); defer b.mu.Unlock(); return b.nodes[nodeIP] != nil })
		c.api.remove("box")
	}()
	if err := <-result; !errs.Is(err, errs.Unavailable) {
		t.Errorf("got %v", err)
	}
}

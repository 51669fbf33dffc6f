package kube

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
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

func TestSlowThawDoesNotHideAFreeze(t *testing.T) {
	c := newCluster(t)
	b, _ := c.elect()
	c.start(b, workload("box"))
	p, _ := b.pods.cached("box")
	done := make(chan struct{})
	c.delays.Store(podhost.OpThaw, func() {
		go func() {
			defer close(done)
			podRuntime{b}.Freeze("box")
		}()
		select {
		case <-done:
		case <-time.After(200 * time.Millisecond): // it waits for its turn
		}
	})
	check(t, b.thaw(t.Context(), p))
	<-done
	if !b.mayBeFrozen(p) {
		t.Error("the leader does not know that the pod is frozen")
	}
}

func TestPoolReportsAPodWithoutANode(t *testing.T) {
	c := newClusterWithPool(t)
	b, stop := c.elect()
	c.eventually("a pod for the pool", func() bool { return len(b.pods.matching((*pod).isFree)) > 0 })
	key := b.pods.matching((*pod).isFree)[0].key
	c.api.setStatus(key, corev1.PodStatus{Conditions: []corev1.PodCondition{
		{Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Message: "Insufficient memory"},
	}})
	c.eventually("its status", func() bool { p, _ := b.pods.cached(key); return p.waiting != "" })
	stop()
	var log strings.Builder
	b.Log = slog.New(slog.NewTextHandler(&log, nil))
	b.pools.reportBlocked(b.pools.reportBlocked(nil))
	if strings.Count(log.String(), "Insufficient memory") != 1 {
		t.Errorf("the log has %q", log.String())
	}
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

package kube

import (
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"agentdrive/controlplane/node"
)

func TestNodesKeepTheImageThatPodsUse(t *testing.T) {
	c := newCluster(t)
	c.config.ImageDaemonSet, c.config.Images["alias:latest"] = "images", c.config.Images["base:latest"]
	b, _ := c.elect()
	p, _ := c.start(b, workload("box"))
	var pulled []corev1.Container
	c.eventually("the patch of the DaemonSet", func() bool {
		c.api.mu.Lock()
		defer c.api.mu.Unlock()
		pulled = c.api.images.Spec.Template.Spec.Containers
		return pulled != nil
	})
	if want := p.Spec.Containers[0].Image; len(pulled) != 1 || pulled[0].Image != want {
		t.Errorf("nodes pull %v, but pods use %s", pulled, want)
	}
}

// evict deletes a pod with its own grace period, and waits until b has seen that.
func (c *cluster) evict(b *Backend, id string, left time.Duration) {
	p := c.api.pod(id).DeepCopy()
	p.DeletionTimestamp, p.DeletionGracePeriodSeconds = new(metav1.NewTime(time.Now().Add(left))), p.Spec.TerminationGracePeriodSeconds
	c.api.mu.Lock()
	c.api.publish(watch.Modified, p)
	c.api.mu.Unlock()
	c.eventually("the eviction", func() bool { seen, _ := b.pods.cached(id); return seen.ended != "" })
}

// A workload that is listed as failed loses its drives and its pod at once.
func TestEvictedWorkloadRunsThroughItsGracePeriod(t *testing.T) {
	c := newCluster(t)
	c.config.PodAnnotations = map[string]string{"a": "b"}
	b, _ := c.elect()
	for _, id := range []string{"exits", "unreachable", "deleted"} {
		s := workload(id)
		s.Grace = time.Hour
		if p, boot := c.start(b, s); *p.Spec.TerminationGracePeriodSeconds != 3600 || boot.Grace != time.Hour || p.Annotations["a"] != "b" {
			t.Fatalf("booted with a grace period of %v in %v", boot.Grace, p)
		}
		c.evict(b, id, time.Hour)
		c.awaitState(b, id, node.Running, "")
	}
	c.api.setStatus("exits", containerIn(corev1.ContainerState{Terminated: new(corev1.ContainerStateTerminated)}))
	c.awaitState(b, "exits", node.Failed, "evicted")

	c.evict(b, "unreachable", 0)
	c.awaitState(b, "unreachable", node.Failed, "evicted")

	deleted := inBackground(func() error { return b.Delete(t.Context(), "deleted") })
	c.awaitState(b, "deleted", node.Failed, "deleted")
	c.api.remove("deleted")
	check(t, <-deleted)
}

package kube

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/metaserver/servertest"
	"agentdrive/volumes"
)

// withVolume gives the cluster a metadata server with a volume, and returns a workload that uses it.
func (c *cluster) withVolume(id string) (node.Spec, volumes.Ref) {
	net := memnet.New()
	servertest.Serve(c, net.Host("meta"), "meta:1", [16]byte{1}, c.config.Key)
	catalog, err := volumes.NewCatalog(volumes.Config{
		Servers: []string{"meta:1"}, Network: net.Host("leader"), Key: c.config.Key,
	})
	check(c.T, err)
	c.Cleanup(func() { catalog.Close() })
	c.config.Catalog = catalog
	c.status.Host, err = os.Hostname() // as the catalog records it
	check(c.T, err)

	s := workload(id)
	s.Volumes = []node.VolumeMount{{Name: "disk", MountPath: "/disk"}}
	ref := volumes.Ref{Workspace: s.Workspace, Name: "disk"}
	_, err = catalog.Create(c.Context(), ref, volumes.Meta{}, volumes.Spec{Size: volumes.MinSize}, nil)
	check(c.T, err)
	return s, ref
}

func TestLifeOfAWorkload(t *testing.T) {
	c := newCluster(t)
	s, _ := c.withVolume("box")
	s.Env = []node.Env{{Name: "PASSWORD", Value: "not-in-the-pod"}}
	b, _ := c.elect()
	p, boot := c.start(b, s)

	container := p.Spec.Containers[0]
	if strings.Contains(p.String(), "not-in-the-pod") || *p.Spec.AutomountServiceAccountToken {
		t.Errorf("the pod has secrets: %v", p)
	}
	if !strings.Contains(container.Image, "/base@sha256:") || p.Spec.RestartPolicy != corev1.RestartPolicyNever {
		t.Errorf("image %s, restart policy %s", container.Image, p.Spec.RestartPolicy)
	}
	if got := container.Resources.Limits.Memory().String(); got != "256Mi" {
		t.Errorf("the memory limit is %s", got)
	}
	if env := fmt.Sprint(boot.Env); !strings.Contains(env, "not-in-the-pod") || !strings.Contains(env, "FROM image") {
		t.Errorf("it was booted with %s", env)
	}
	c.awaitState(b, "box", node.Running, "")
	answer := httptest.NewRecorder()
	b.ServeSandbox("box", answer, httptest.NewRequest("GET", "/process", nil))
	if answer.Body.String() != "box" {
		t.Errorf("its API answers %d %s", answer.Code, answer.Body)
	}
	answer = httptest.NewRecorder()
	NewRemote(c.config.Key).Serve("box", b.Locate("box"), answer, httptest.NewRequest("GET", "/process", nil))
	if answer.Body.String() != "box" || b.Locate("absent") != "" {
		t.Errorf("to another replica, it answers %d %s", answer.Code, answer.Body)
	}

	c.changeNode(func(s *podhost.Status) { s.Failure = map[string]string{string(p.UID): "the volume failed"} })
	c.awaitState(b, "box", node.Failed, "the volume failed")

	deleted := inBackground(func() error { return b.Delete(t.Context(), "box") })
	c.awaitDeletion("box")
	c.awaitState(b, "box", node.Failed, "deleted or evicted")
	if len(deleted) > 0 || slices.Contains(c.callsFor(p), podhost.OpDetach) {
		t.Fatalf("the deletion did not wait for the kubelet: %v", c.callsFor(p))
	}
	c.api.remove("box")
	check(t, <-deleted)
	if got := slices.Compact(c.callsFor(p)); fmt.Sprint(got) != "[attach boot release detach]" {
		t.Errorf("the node saw %v", got)
	}
	c.awaitState(b, "box", "", "")
}

func TestStartSaysWhyItFailed(t *testing.T) {
	c := newCluster(t)
	c.config.NoNetAdmin = true
	b, _ := c.elect()
	c.api.refuse(apierrors.NewForbidden(podsResource, "", errors.New("exceeded quota")))
	for want, change := range map[string]func(*node.Spec){
		"exceeded quota":          func(*node.Spec) {},
		"too little memory":       func(s *node.Spec) { s.MemoryMiB = 1 },
		"no image other":          func(s *node.Spec) { s.Image = "other" },
		"egress gateways are not": func(s *node.Spec) { s.Egress = &node.Egress{Source: netip.IPv6Loopback()} },
		"storageMb is not":        func(s *node.Spec) { s.Volumes = []node.VolumeMount{{MountPath: "/"}} },
		"only virtual machines":   func(s *node.Spec) { s.Labels = map[string]string{node.NestedLabel: "true"} },
		"network administration":  func(s *node.Spec) { s.NetAdmin = true },
	} {
		s := workload("refused")
		change(&s)
		_, err := b.Start(t.Context(), s)
		c.wantError(err, want)
	}
	c.api.refuse(nil)

	waiting := &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}
	exited := &corev1.ContainerStateTerminated{ExitCode: 137, Reason: "OOMKilled"}
	for id, tt := range map[string]struct {
		status corev1.PodStatus
		want   string
	}{
		"pull":    {containerIn(corev1.ContainerState{Waiting: waiting}), "ImagePullBackOff"},
		"exit":    {containerIn(corev1.ContainerState{Terminated: exited}), "code 137 (OOMKilled)"},
		"evicted": {corev1.PodStatus{Phase: corev1.PodFailed, Message: "low on disk"}, "low on disk"},
	} {
		result := c.beginStart(t.Context(), b, workload(id))
		c.api.setStatus(id, tt.status)
		c.wantError(<-result, tt.want)
	}
	result := c.beginStart(t.Context(), b, workload("gone"))
	c.api.remove("gone")
	c.wantError(<-result, "its pod was deleted")
}

func TestNewLeaderTakesOver(t *testing.T) {
	c := newCluster(t)
	old, stop := c.elect()
	booted, _ := c.start(old, workload("booted"))
	late := c.beginStart(t.Context(), old, workload("late"))
	abandoned := c.beginStart(t.Context(), old, workload("abandoned"))
	exited := &corev1.ContainerStateTerminated{ExitCode: 1, Message: podinit.Abandoned}

	b, _ := c.elect()
	c.runPod("late")
	if err := <-late; !errs.Is(err, errs.NotLeader) && !errs.Is(err, errs.Unavailable) {
		t.Errorf("a deposed leader continued a start: %v", err)
	}
	_, err := old.Start(t.Context(), workload("new"))
	c.wantError(err, "deposed")
	c.wantError(podRuntime{old}.Delete(t.Context(), "booted"), "deposed")
	if c.api.pod("new") != nil || c.api.pod("booted").DeletionTimestamp != nil || c.callsFor(c.api.pod("late")) != nil {
		t.Fatal("a deposed leader has changed pods")
	}
	c.api.setStatus("abandoned", containerIn(corev1.ContainerState{Terminated: exited}))
	c.wantError(<-abandoned, "did not start")
	stop()

	c.awaitDeletion("abandoned")
	c.awaitState(b, "late", node.Failed, "its start was interrupted")
	for _, id := range []string{"booted", "late"} {
		_, err := b.Start(t.Context(), workload(id))
		check(t, err)
		c.awaitState(b, id, node.Running, "")
	}
	if c.api.pod("booted").UID != booted.UID {
		t.Error("a running pod was replaced")
	}
}

func TestExpiredWatchListsAgain(t *testing.T) {
	c := newCluster(t)
	b, _ := c.elect()
	c.start(b, workload("box"))
	first, _ := b.pods.cached("box")
	c.api.removeUnseen("box")
	c.awaitState(b, "box", "", "")

	c.start(b, workload("box"))
	check(t, b.pods.delete(t.Context(), first))
	if c.api.pod("box").DeletionTimestamp != nil {
		t.Error("the deletion of a pod hit its successor")
	}
}

func TestDrivesReturnWithANewMountDaemon(t *testing.T) {
	c := newCluster(t)
	b, _ := c.elect()
	p, _ := c.start(b, workload("box"))
	check(t, b.Drives.Mount(t.Context(), "box", node.DriveMount{Drive: "d", DrivePath: "/", MountPath: "/d"}))
	c.eventually("the first mount daemon", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return b.node(nodeIP).daemon == 1
	})
	before := len(c.callsFor(p))
	c.changeNode(func(s *podhost.Status) { s.Daemon++ })
	c.eventually("a new mount", func() bool { return slices.Contains(c.callsFor(p)[before:], podhost.OpMount) })
}

func TestLostNodeIsFencedLate(t *testing.T) {
	for holder, wantFenced := range map[string]bool{"sandbox:box": true, "sandbox:other": false} {
		t.Run(holder, func(t *testing.T) {
			c := newCluster(t)
			s, ref := c.withVolume("box")
			b, stop := c.elect()
			c.start(b, s)
			_, err := b.Catalog.Delegate(t.Context(), ref, volumes.OpenOptions{Holder: holder, Token: volumes.NewToken()})
			check(t, err)
			stop()
			c.agent.Close()
			c.api.remove("box")

			b, _ = c.elect() // it has never seen the pod
			held := func() bool {
				v, err := b.Catalog.Get(t.Context(), ref)
				check(t, err)
				return v.Status.Holder != nil
			}
			c.wantError(b.Delete(t.Context(), "box"), "does not answer")
			if !held() {
				t.Fatal("the volume was taken while the agent might only be restarting")
			}
			b.mu.Lock()
			b.node(nodeIP).firstMiss = time.Now().Add(-lostAfter - time.Second)
			b.mu.Unlock()
			check(t, b.Delete(t.Context(), "box"))
			if held() == wantFenced {
				t.Errorf("the volume has a holder: %v", wantFenced)
			}
		})
	}
}

func TestUnreachableAPIServerIsNoMissingPod(t *testing.T) {
	c := newCluster(t)
	b, stop := c.elect()
	c.start(b, workload("box"))
	stop()
	c.api.Close()
	if err := b.Delete(context.Background(), "box"); !errs.Is(err, errs.Unavailable) {
		t.Errorf("got %v", err)
	}
	c.awaitState(b, "box", node.Running, "")
}

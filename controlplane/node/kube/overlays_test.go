package kube

import (
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

func withOverlay(id string) node.Spec {
	s := workload(id)
	s.Overlay = &node.Overlay{MountPath: "/app"}
	return s
}

func TestOverlayComesBeforeTheBootAndEndsWithThePod(t *testing.T) {
	c := newCluster(t)
	b, stop := c.elect()
	s := withOverlay("box")
	p, _ := c.start(b, s)
	_, err := b.FoldOverlay(t.Context(), s, node.Fold{})
	check(t, err)
	const committed = "overlay boot pause fold-overlay thaw"
	c.awaitCalls(p, committed)

	stop()
	b, _ = c.elect()
	deleted := inBackground(func() error { return podRuntime{b}.Delete(t.Context(), s.ID) })
	c.awaitDeletion(s.ID)
	c.api.remove(s.ID)
	check(t, <-deleted)
	c.awaitCalls(p, committed+" end-overlay")
	_, err = b.FoldOverlay(t.Context(), s, node.Fold{})
	c.wantError(err, "lost with the pod")
}

func TestOldAgentHasNoOverlays(t *testing.T) {
	c := newCluster(t)
	b, _ := c.elect()
	c.refuse(errs.E("node-agent", errs.Unsupported, "operation overlay", nil))
	result := c.beginStart(t.Context(), b, withOverlay("box"))
	booted := c.runPod("box")
	c.wantError(<-result, "has no overlays, because the agent of node")
	if len(booted) > 0 {
		t.Error("the workload runs without its overlay")
	}
}

func TestSettingsWithoutOverlays(t *testing.T) {
	for _, s := range []Settings{{GVisor: true}, {UserNamespaces: true}, {VM: &VMSettings{}}} {
		if err := (remoteOverlays{&Backend{Config: Config{Settings: s}}}).CheckOverlays(); !errs.Is(err, errs.Unsupported) {
			t.Errorf("%+v: %v", s, err)
		}
	}
}

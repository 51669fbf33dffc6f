package kube

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

func TestNodeIsBlockedBeforeTheBoot(t *testing.T) {
	c := newCluster(t)
	c.config.BlockNode = true
	b, _ := c.elect()
	refuse := func(kind errs.Kind) { c.refuse(errs.E("", kind, "no firewall", nil)) }
	if p, _ := c.start(b, workload("box")); fmt.Sprint(c.callsFor(p)) != "[shield boot]" {
		t.Errorf("the node saw %v", c.callsFor(p))
	}

	refuse(errs.IO)
	ctx, cancel := context.WithCancel(t.Context())
	result := c.beginStart(ctx, b, workload("open"))
	booted := c.runPod("open")
	c.eventually("a second attempt", func() bool { return len(c.callsFor(c.api.pod("open"))) > 1 })
	cancel()
	c.wantError(<-result, "workloads.blockNode")
	if len(booted) > 0 {
		t.Error("the workload runs without the filter")
	}

	refuse(errs.Unsupported)
	state, err := b.Start(t.Context(), workload("open"))
	if err != nil || state.Phase != node.Running || !strings.Contains(fmt.Sprint(state.Weaker), "no firewall") {
		t.Errorf("on a node that cannot filter: %+v, %v", state, err)
	}
}

package kube

import (
	"context"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
)

// shield has a pod's node block its own ports, which a NetworkPolicy need not do. Where
// that cannot be done, it returns the reason as for node.State.Weaker.
func (b *Backend) shield(ctx context.Context, p *pod, s node.Spec) (weaker []string, err error) {
	const reachable = "may reach the ports of its node: "
	if !b.BlockNode {
		return nil, nil
	}
	if p.gvisor {
		return []string{reachable + "gVisor bypasses the pod's firewall"}, nil
	}
	request := podhost.Request{Pod: p.uid, Container: p.container, OpenPorts: b.OpenNodePorts}
	for { // the agent may be restarting
		switch err := b.callNode(ctx, p.hostIP, podhost.OpShield, request, nil); {
		case err == nil && s.NetAdmin:
			return []string{reachable + "it can change its own firewall"}, nil
		case err == nil:
			return nil, nil
		case errs.Is(err, errs.Unsupported): // also from an agent that has not been upgraded yet
			b.Log.Warn("cannot keep a workload from the ports of its node", "workload", s.Holder, "node", p.node, "err", err)
			return []string{reachable + err.Error()}, nil
		case errs.Is(err, errs.NotLeader) || retry.Sleep(ctx, 250*time.Millisecond) != nil:
			return nil, errs.E("", errs.Unavailable, "cannot block the ports of its node (workloads.blockNode)", err)
		}
	}
}

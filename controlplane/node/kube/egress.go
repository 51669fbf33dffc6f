package kube

import (
	"context"
	"net/netip"
	"reflect"
	"sync"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/internal/errs"
)

// podRules are the network rules that a pod shall have.
type podRules struct {
	mu    sync.Mutex // held while they are sent
	rules *node.Egress
	agent int64 // the podhost.Status.Started of the agent that has them, or 0
}

func (b *Backend) checkEgress(rules *node.Egress, netAdmin bool) error {
	unsupported := func(text string) error { return errs.E("", errs.Unsupported, text, nil) }
	switch {
	case rules == nil:
	case rules.Source.IsValid():
		return unsupported("egress gateways are not available on Kubernetes")
	case b.GVisor:
		return unsupported("network rules are not available under gVisor on Kubernetes; remove spec.network")
	case netAdmin && rules.Filters():
		return unsupported("domains cannot be filtered for a pod that can change its own firewall; do not enable iptables or tun")
	}
	return nil
}

type egressSetter struct{ *Backend }

// EgressSetter returns nil if the cluster's pods cannot have network rules.
func (b *Backend) EgressSetter() node.EgressSetter {
	if b.GVisor {
		return nil
	}
	return egressSetter{b}
}

func (e egressSetter) SetEgress(id string, rules *node.Egress) error {
	if err := e.checkEgress(rules, false); err != nil { // the node knows the pod's capabilities
		return err
	}
	e.hibernations.rules.Store(id, rules)
	h, unlock := e.hibernations.lock(id)
	defer unlock()
	ctx, cancel := context.WithTimeout(context.Background(), thawLimit)
	defer cancel()
	if h != nil {
		return e.hibernations.noteRules(ctx, h, rules != nil)
	}
	p, err := e.find(id)
	if err != nil {
		return err
	}
	return e.applyEgress(ctx, p, rules)
}

func (b *Backend) applyEgress(ctx context.Context, p *pod, rules *node.Egress) error {
	value, _ := b.rules.LoadOrStore(p.uid, new(podRules))
	r := value.(*podRules)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.agent != 0 && reflect.DeepEqual(r.rules, rules) {
		return nil
	}
	r.rules = rules
	return whileAgentRestarts(ctx, func() error { return b.sendRules(ctx, p, r) })
}

// restoreEgress sends a pod's rules to a new agent. Until then, the pod reaches nothing through them.
func (b *Backend) restoreEgress(ctx context.Context, p *pod, agent int64) error {
	value, found := b.rules.Load(p.uid)
	if !found || p.container == "" {
		return nil
	}
	r := value.(*podRules)
	if !r.mu.TryLock() {
		return nil
	}
	defer r.mu.Unlock()
	if r.agent == 0 || r.agent == agent { // a failure is repeated by the one who set them
		return nil
	}
	return b.sendRules(ctx, p, r)
}

// sendRules needs r.mu.
func (b *Backend) sendRules(ctx context.Context, p *pod, r *podRules) error {
	r.agent = 0
	request := b.about(p)
	request.Egress = podhost.Egress{Rules: r.rules, NameServers: b.NameServers}
	for _, service := range []string{b.API, b.Gateway} {
		address, err := resolve(ctx, service)
		if err != nil {
			return err
		}
		open, err := netip.ParseAddrPort(address)
		if err != nil {
			return err
		}
		request.Egress.Platform = append(request.Egress.Platform, open)
	}
	return b.callNode(ctx, p.hostIP, podhost.OpEgress, request, &r.agent)
}

package podhost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/network"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// Egress is what a pod may reach.
type Egress struct {
	Rules    *node.Egress     // nil: all that the cluster allows
	Platform []netip.AddrPort // is reached whatever the rules say
	// NameServers limits those of the pod's resolv.conf, which it can change. Empty allows all.
	NameServers []netip.Prefix
}

// proxies are those of the pods with network rules.
type proxies struct {
	mu    sync.Mutex
	byPod map[string]*podProxy
}

// podProxy serves one pod.
type podProxy struct {
	egress.Proxy
	ns *os.File
}

// setEgress closes the pod first, so that it cannot evade its rules by making the rest fail.
func (a *Agent) setEgress(r Request, pid int, authority *egress.Authority) error {
	rules := r.Egress.Rules
	if authority == nil || rules.Filters() && administersNetwork(pid) {
		return errs.E("", errs.Unsupported, "domains cannot be filtered for a pod that can change its own firewall", nil).
			WithHint("do not enable iptables or tun")
	}
	a.proxies.mu.Lock()
	defer a.proxies.mu.Unlock()
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return err
	}
	defer ns.Close()
	if rules.Filters() {
		err = network.ClosePod(ns, r.Egress.Platform, []uint16{podinit.APIPort, podinit.ControlPort})
	} else {
		err = network.OpenPod(ns)
	}
	if err != nil {
		return explainFirewall(err)
	}
	p, err := a.proxyOf(r, pid, authority)
	if err != nil {
		return err
	}
	if err := p.Set(r.Pod, ns, rules); err != nil {
		return errs.E("", errs.Busy, "cannot apply the network rules, which need ports 53, 80 and 443 in the sandbox", err)
	}
	return nil
}

func administersNetwork(pid int) bool {
	return procfs.MayHaveCapability(pid, unix.CAP_NET_ADMIN) || procfs.MayHaveCapability(pid, unix.CAP_NET_RAW)
}

// proxyOf needs the lock of a.proxies.
func (a *Agent) proxyOf(r Request, pid int, authority *egress.Authority) (*podProxy, error) {
	if p := a.proxies.byPod[r.Pod]; p != nil {
		return p, nil
	}
	resolvers, err := nameServers(pid, r.Egress.NameServers)
	if err != nil {
		return nil, err
	}
	p := &podProxy{Proxy: egress.Proxy{Authority: authority, Roots: a.Roots, Resolvers: resolvers}}
	if p.ns, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", pid)); err != nil {
		return nil, err
	}
	p.Dial, p.Relays = p.dial, map[uint16]func(context.Context) (net.Conn, error){}
	for _, service := range r.Egress.Platform { // see network.ClosePod
		p.Relays[service.Port()] = func(ctx context.Context) (net.Conn, error) { return network.DialInPod(ctx, p.ns, service) }
	}
	if a.proxies.byPod == nil {
		a.proxies.byPod = map[string]*podProxy{}
	}
	a.proxies.byPod[r.Pod] = p
	return p, nil
}

// nameServers reads a pod's resolv.conf, whatever the workload has put there.
func nameServers(pid int, allowed []netip.Prefix) ([]netip.Addr, error) {
	const maxServers, maxBytes = 3, 64 << 10
	root, err := os.OpenRoot(fmt.Sprintf("/proc/%d/root", pid))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	f, err := root.OpenFile("etc/resolv.conf", os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil, errs.E("", errs.Invalid, "the sandbox's /etc/resolv.conf is not a file", err)
	}
	text, err := io.ReadAll(io.LimitReader(f, maxBytes))
	servers := slices.DeleteFunc(network.NameServersIn(string(text)), func(a netip.Addr) bool {
		return a.IsUnspecified() || len(allowed) > 0 && !slices.ContainsFunc(allowed, func(p netip.Prefix) bool { return p.Contains(a) })
	})
	return servers[:min(len(servers), maxServers)], err
}

// dial resolves the name on the node, because the workload can change its own name servers.
func (p *podProxy) dial(ctx context.Context, _, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	number, portErr := strconv.ParseUint(port, 10, 16)
	if err := errors.Join(err, portErr); err != nil {
		return nil, err
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip4", strings.TrimSuffix(host, ".")+".") // without the cluster's search domains
	for _, ip := range ips {
		var conn net.Conn
		if conn, err = network.DialInPod(ctx, p.ns, netip.AddrPortFrom(ip.Unmap(), uint16(number))); err == nil {
			return conn, nil
		}
	}
	return nil, err
}

// sweep frees the proxies, and with them the network namespaces, of pods that have ended.
func (all *proxies) sweep() {
	all.mu.Lock()
	pods := slices.Collect(maps.Keys(all.byPod))
	all.mu.Unlock()
	for _, pod := range pods {
		if running, err := podRuns(pod); running || err != nil {
			continue
		}
		all.mu.Lock()
		p := all.byPod[pod]
		delete(all.byPod, pod)
		all.mu.Unlock()
		p.Remove(pod)
		p.ns.Close()
	}
}

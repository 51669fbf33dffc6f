// Package egress applies the domain rules of sandboxes. For each sandbox with
// rules it listens inside the sandbox's network namespace: as its name server, which
// resolves domains to one local address, and on ports 80 and 443 of that address.
// The host's firewall drops the rest of a filtered sandbox's traffic, so a program
// that avoids these listeners reaches nothing.
//
// This package is not a supported API.
package egress

import (
	"context"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/netutil"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/thread"
)

// maxConns limits each listener of a sandbox. Further connections wait.
const maxConns = 256

var proxyAddr = netip.MustParseAddr(node.ProxyAddress)

// Proxy serves the sandboxes of a host. Safe for concurrent use.
type Proxy struct {
	Authority *Authority
	Roots     *x509.CertPool // of destinations
	// Resolvers are the name servers in the sandboxes' resolv.conf.
	Resolvers []netip.Addr
	// Relayed, unless empty, are the name servers that the host asks in place of Resolvers.
	Relayed []netip.AddrPort
	// Dial connects to a HOST:PORT, unless its address is closed to sandboxes.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// DialFrom replaces Dial for rules with a source address.
	DialFrom func(ctx context.Context, from netip.Addr, address string) (net.Conn, error)
	// Relays has further ports of the proxy, whose connections are passed on whatever the rules say.
	Relays map[uint16]func(context.Context) (net.Conn, error)

	mu    sync.Mutex
	gates map[string]*gate
}

// gate applies one version of the rules of one sandbox.
type gate struct {
	*Proxy
	rules     *node.Egress
	ctx       context.Context // ends its connections
	cancel    context.CancelFunc
	listeners []io.Closer
}

func (g *gate) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if g.rules.Source.IsValid() {
		return g.DialFrom(ctx, g.rules.Source, address)
	}
	return g.Dial(ctx, network, address)
}

func matches(patterns []string, host string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		suffix, wild := strings.CutPrefix(p, "*")
		return p == host || wild && strings.HasSuffix(host, suffix)
	})
}

// permits refuses an IP address in place of a name, which would avoid a list of
// forbidden domains.
func (g *gate) permits(host string) bool {
	_, notIP := netip.ParseAddr(host)
	return host != "" && notIP != nil && !matches(g.rules.Forbidden, host) && (len(g.rules.Allowed) == 0 || matches(g.rules.Allowed, host))
}

func (g *gate) route(host string) *node.EgressRoute {
	for i, r := range g.rules.Routes {
		if matches(r.Destinations, host) && !matches(g.rules.Bypass, host) {
			return &g.rules.Routes[i]
		}
	}
	return nil
}

func normalize(host string) string { return strings.TrimSuffix(strings.ToLower(host), ".") }

// Set replaces the rules of the sandbox whose network namespace is ns, and closes
// the connections that the previous ones allowed. nil removes the rules.
func (p *Proxy) Set(id string, ns *os.File, rules *node.Egress) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if old := p.gates[id]; old != nil && reflect.DeepEqual(old.rules, rules) {
		return nil
	}
	p.remove(id)
	if rules == nil {
		return thread.InNetwork(ns, func() error { return p.setAddresses(netlink.AddrDel) })
	}
	g := &gate{Proxy: p, rules: rules}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	if p.gates == nil {
		p.gates = map[string]*gate{}
	}
	p.gates[id] = g
	err := thread.InNetwork(ns, g.listen)
	if err != nil {
		p.remove(id)
	}
	return err
}

// Remove releases what a sandbox that has ended still holds.
func (p *Proxy) Remove(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.remove(id)
}

func (p *Proxy) remove(id string) {
	if g := p.gates[id]; g != nil {
		// Close waits until the port is free only if it is the first, so cancel comes after it.
		for _, l := range g.listeners {
			l.Close()
		}
		g.cancel()
		delete(p.gates, id)
	}
}

// setAddresses adds or deletes the addresses that the proxy takes over.
func (p *Proxy) setAddresses(change func(netlink.Link, *netlink.Addr) error) error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	for _, a := range append([]netip.Addr{proxyAddr}, p.Resolvers...) {
		err := change(lo, &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(32, 32)}})
		if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			return err
		}
	}
	return nil
}

// listen runs in the sandbox's network namespace. The goroutines that it starts do not.
func (g *gate) listen() error {
	if err := g.setAddresses(netlink.AddrReplace); err != nil {
		return err
	}
	serveTCP := func(addr netip.Addr, port uint16, serve func(net.Listener)) error {
		l, err := net.Listen("tcp4", netip.AddrPortFrom(addr, port).String())
		if err == nil {
			g.listeners = append(g.listeners, l)
			go serve(netutil.LimitListener(l, maxConns))
		}
		return err
	}
	servers := slices.Compact(slices.SortedFunc(slices.Values(g.Resolvers), netip.Addr.Compare))
	if len(servers) == 0 || len(g.Relayed) > 0 { // for an empty resolv.conf, which earlier releases wrote on such a host
		servers = append(servers, netip.MustParseAddr("127.0.0.1"))
	}
	for _, addr := range servers {
		conn, err := net.ListenPacket("udp4", netip.AddrPortFrom(addr, 53).String())
		if err != nil {
			return err
		}
		g.listeners = append(g.listeners, conn)
		go g.serveUDP(conn, addr)
		if err := serveTCP(addr, 53, func(l net.Listener) { g.accept(l, func(c net.Conn) { g.serveTCPQueries(c, addr) }) }); err != nil {
			return err
		}
	}
	for port, dial := range g.Relays {
		if err := serveTCP(proxyAddr, port, func(l net.Listener) { g.accept(l, func(c net.Conn) { g.tunnel(c, dial) }) }); err != nil {
			return err
		}
	}
	return errors.Join(serveTCP(proxyAddr, 80, g.serveHTTP), serveTCP(proxyAddr, 443, g.serveTLS))
}

// accept closes each connection when serve returns or the rules change.
func (g *gate) accept(l net.Listener, serve func(net.Conn)) {
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // out of descriptors
			time.Sleep(100 * time.Millisecond)
			continue
		}
		go func() {
			defer conn.Close()
			defer context.AfterFunc(g.ctx, func() { conn.Close() })()
			serve(conn)
		}()
	}
}

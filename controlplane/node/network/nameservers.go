package network

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/net/dns/dnsmessage"

	"agentdrive/controlplane/node/internal/dnswire"
	"agentdrive/internal/errs"
)

// Resolvers are the name servers that sandboxes use: those of the host, or a relay to them.
func (n *Network) Resolvers() []netip.Addr { return n.resolvers }

// Relayed returns the name servers behind the relay, or nil if there is no relay.
func (n *Network) Relayed() []netip.AddrPort {
	if n.relay == nil {
		return nil
	}
	return n.relay.servers
}

func (n *Network) useNameServers(servers []netip.AddrPort) (err error) {
	if n.resolvers = reachable(servers); len(n.resolvers) > 0 {
		return nil
	}
	n.resolvers = []netip.Addr{relayAddr}
	if n.relay, err = startRelay(servers); err != nil {
		return errs.E("network.resolvers", errs.IO, "cannot start the DNS relay", err)
	}
	return nil
}

// nameServers reads the host's name servers. If sandboxes reach none, it prefers those behind systemd's stub, which need no relay.
func nameServers(root fs.FS) (servers []netip.AddrPort, _ error) {
	for i, file := range []string{"etc/resolv.conf", "run/systemd/resolve/resolv.conf"} {
		text, err := fs.ReadFile(root, file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, errs.E("network.resolvers", errs.IO, "", err)
		}
		if found := parseNameServers(string(text)); len(reachable(found)) > 0 {
			return found, nil
		} else if i == 0 {
			servers = found
		}
	}
	if len(servers) == 0 { // the default of resolv.conf(5)
		servers = parseNameServers("nameserver 127.0.0.1")
	}
	return servers, nil
}

// NameServersIn returns the IPv4 addresses in a resolv.conf, other than those on loopback.
func NameServersIn(text string) []netip.Addr { return reachable(parseNameServers(text)) }

func parseNameServers(text string) (found []netip.AddrPort) {
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) < 2 || f[0] != "nameserver" {
			continue
		}
		if a, err := netip.ParseAddr(f[1]); err == nil {
			found = append(found, netip.AddrPortFrom(a, 53))
		}
	}
	return found
}

func reachable(servers []netip.AddrPort) (found []netip.Addr) {
	for _, s := range servers {
		if s.Addr().Is4() && !s.Addr().IsLoopback() {
			found = append(found, s.Addr())
		}
	}
	return found
}

// CheckNameServers describes how sandboxes resolve names. It asks only servers on loopback, and fails if none of those answers.
func CheckNameServers() (how string, asked bool, _ error) {
	servers, err := nameServers(os.DirFS("/"))
	if err != nil {
		return "", false, err
	}
	if direct := reachable(servers); len(direct) > 0 {
		return fmt.Sprint("sandboxes use ", direct), false, nil
	}
	how = fmt.Sprint("the control plane relays the queries of sandboxes to ", servers)
	if slices.ContainsFunc(servers, func(s netip.AddrPort) bool { return !s.Addr().IsLoopback() }) {
		return how, false, nil
	}
	question := dnsmessage.Question{Name: dnsmessage.MustNewName("localhost."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	query, err := (&dnsmessage.Message{Questions: []dnsmessage.Question{question}}).Pack()
	if err == nil {
		_, err = dnswire.Exchange("udp", query, servers...)
	}
	return how, true, err
}

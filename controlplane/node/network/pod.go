package network

import (
	"errors"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	socket "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// serviceDevice has the addresses of all Services if kube-proxy uses IPVS.
const serviceDevice = "kube-ipvs0"

// BlockHost keeps the network namespace of a pod from connecting to the addresses that this
// host has now, except to DNS and the open ports. The rules are in that namespace, so they
// end with it and cannot affect the next pod with its address.
func BlockHost(pod *os.File, open []uint16) error {
	blocked, err := hostNetworks()
	if err != nil {
		return err
	}
	var rules podRules
	add := rules.add
	add(expr.VerdictAccept, replies()) // a network plugin may give the control plane's requests a host address
	add(expr.VerdictAccept, device(expr.MetaKeyOIFNAME, "lo\x00", true))
	add(expr.VerdictAccept, transport(unix.IPPROTO_ICMPV6)) // neighbour discovery
	for _, n := range append([]uint16{53}, open...) {
		add(expr.VerdictAccept, port(unix.IPPROTO_TCP, n))
		add(expr.VerdictAccept, port(unix.IPPROTO_UDP, n))
	}
	for _, p := range blocked {
		add(expr.VerdictDrop, destination(p))
	}
	return podTable{output: rules, forward: rules}.install(pod, "agentdrive")
}

// podTable filters what a pod sends and, if it has a virtual machine, what it routes.
type podTable struct{ prerouting, forward, redirect, output podRules }

type podRules [][]expr.Any

func (r *podRules) add(kind expr.VerdictKind, match []expr.Any) {
	*r = append(*r, slices.Concat(match, verdict(kind)))
}

// transactionBytes holds the rules, and their echoes, for a node with thousands of addresses. The default fails at 250.
const transactionBytes = 16 << 20

// install replaces the rules of a table in one transaction.
func (t podTable) install(pod *os.File, name string) error {
	c, err := nftables.New(nftables.WithNetNSFd(int(pod.Fd())), nftables.WithSockOptions(func(c *socket.Conn) error {
		return errors.Join(c.SetReadBuffer(transactionBytes), c.SetWriteBuffer(transactionBytes))
	}))
	if err != nil {
		return err
	}
	table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: name})
	c.FlushTable(table)
	addChain := func(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority, rules podRules) {
		chain := c.AddChain(&nftables.Chain{Table: table, Name: name, Type: kind, Hooknum: hook, Priority: priority})
		for _, rule := range rules {
			c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: rule})
		}
	}
	addChain("prerouting", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityRaw, t.prerouting)
	addChain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter, t.forward)
	addChain("output", nftables.ChainTypeFilter, nftables.ChainHookOutput, nftables.ChainPriorityFilter, t.output)
	if len(t.redirect) > 0 { // other tables do not need NAT in the node's kernel
		addChain("redirect", nftables.ChainTypeNAT, nftables.ChainHookOutput, nftables.ChainPriorityNATDest, t.redirect)
	}
	return c.Flush()
}

// hostNetworks returns the destinations by which a pod can reach this host.
func hostNetworks() ([]netip.Prefix, error) {
	addresses, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for errors.Is(err, netlink.ErrDumpInterrupted) { // by another pod that starts or ends
		addresses, err = netlink.AddrList(nil, netlink.FAMILY_ALL)
	}
	if err != nil {
		return nil, err
	}
	if services, err := netlink.LinkByName(serviceDevice); err == nil {
		addresses = slices.DeleteFunc(addresses, func(a netlink.Addr) bool { return a.LinkIndex == services.Attrs().Index })
	}
	var all []netip.Prefix
	for _, shared := range []string{"fe80::/10", "ff00::/8", "224.0.0.0/3"} { // link-local, multicast and broadcast
		all = append(all, netip.MustParsePrefix(shared))
	}
	for _, a := range addresses {
		for _, raw := range [][]byte{a.IP, a.Broadcast} {
			ip, ok := netip.AddrFromSlice(raw)
			ip = ip.Unmap()
			if ok && !slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(ip) }) {
				all = append(all, netip.PrefixFrom(ip, ip.BitLen()))
			}
		}
	}
	return all, nil
}

package network

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
)

const tapName = "tap0"

func onTap(key expr.MetaKey) []expr.Any { return device(key, tapName+"\x00", true) }

// GuardGuest does for a pod with a tap device what the host's rules do for a sandbox. The guest
// sends only under the pod's address, and nothing from outside reaches its link but replies.
func GuardGuest(pod *os.File) error {
	var t podTable
	fromGuest := onTap(expr.MetaKeyIIFNAME)
	t.prerouting.add(expr.VerdictAccept, slices.Concat(fromGuest, source(netip.MustParsePrefix(node.VMGuest+"/32"))))
	t.prerouting.add(expr.VerdictDrop, fromGuest)
	t.prerouting.add(expr.VerdictAccept, device(expr.MetaKeyIIFNAME, "lo\x00", true))
	t.prerouting.add(expr.VerdictDrop, destination(netip.MustParsePrefix(node.VMHost+"/30")))
	t.forward = append(t.forward, clampSegments())
	t.forward.add(expr.VerdictDrop, inState(expr.CtStateBitINVALID)) // it would not be translated
	t.forward.add(expr.VerdictAccept, fromGuest)
	t.forward.add(expr.VerdictAccept, replies())
	t.forward.add(expr.VerdictDrop, nil)
	return t.install(pod, "agentdrive-guest")
}

// tapMAC is fixed, because a restored guest remembers it.
var tapMAC = net.HardwareAddr{0x52, 0x54, 0, 0, 0, 1}

// OpenTap makes the calling thread's network namespace the router of a virtual
// machine. The guest's packets leave with the namespace's address, so the rules
// of its sandbox apply to them.
func OpenTap(router netip.Addr) (*os.File, error) {
	tap := &netlink.Tuntap{
		LinkAttrs: netlink.LinkAttrs{Name: tapName}, Mode: netlink.TUNTAP_MODE_TAP,
		Flags: unix.IFF_NO_PI | unix.IFF_VNET_HDR, Queues: 1, NonPersist: true,
	}
	if err := netlink.LinkAdd(tap); err != nil {
		return nil, err
	}
	err := masquerade()
	if err == nil {
		err = netlink.LinkSetHardwareAddr(tap, tapMAC)
	}
	if err == nil {
		err = up(&netlink.Handle{}, tap.Name, router)
	}
	if err == nil {
		err = os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
	}
	if err != nil {
		return nil, errors.Join(err, tap.Fds[0].Close())
	}
	return tap.Fds[0], nil
}

func masquerade() error {
	var c nftables.Conn
	table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "guest"})
	chain := c.AddChain(&nftables.Chain{
		Table: table, Name: "nat", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityNATSource,
	})
	c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: append(device(expr.MetaKeyOIFNAME, "eth0", true), &expr.Masq{})})
	return c.Flush()
}

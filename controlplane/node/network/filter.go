package network

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"agentdrive/internal/errs"
)

// closedGroup is the device group of sandboxes whose packets are all dropped. The
// kernel keeps it with the device, so it outlasts this process and its rules.
const closedGroup = 0xad5b

func closed() []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFGROUP, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(closedGroup)},
	}
}

// SetClosed drops, or stops dropping, every packet of the sandbox in a slot.
func (n *Network) SetClosed(slot int, closed bool) error {
	group := 0
	if closed {
		group = closedGroup
	}
	link, err := netlink.LinkByName(n.device(slot))
	if err == nil && int(link.Attrs().Group) != group {
		err = netlink.LinkSetGroup(link, group)
	}
	if err != nil {
		return errs.E("network.close", errs.IO, n.device(slot), err)
	}
	return nil
}

// Dial connects from the host on behalf of a sandbox, to the addresses that the
// firewall would let the sandbox reach.
func (n *Network) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: 30 * time.Second, Control: func(_, resolved string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(resolved)
		if err != nil || slices.Contains(n.cfg.Allow, to) {
			return err
		}
		routes, err := netlink.RouteGet(to.Addr().AsSlice())
		if slices.ContainsFunc(append(always(), n.cfg.Deny...), func(p netip.Prefix) bool { return p.Contains(to.Addr()) }) ||
			slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.Type == syscall.RTN_LOCAL }) {
			return fmt.Errorf("%s is a local or private address, which sandboxes cannot reach", to)
		}
		return err
	}}
	return dialer.DialContext(ctx, "tcp4", address)
}

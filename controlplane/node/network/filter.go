package network

import (
	"context"
	"encoding/binary"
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

// sourceGroup is the device group of sandboxes that send from an address.
func sourceGroup(a netip.Addr) uint32 { return binary.BigEndian.Uint32(a.AsSlice()) }

func inGroup(group uint32, op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyIIFGROUP, Register: 1},
		&expr.Cmp{Op: op, Register: 1, Data: binaryutil.NativeEndian.PutUint32(group)},
	}
}

// SetClosed drops, or stops dropping, every packet of the sandbox in a slot.
func (n *Network) SetClosed(slot int, closed bool) error {
	if closed {
		return n.setGroup(slot, closedGroup)
	}
	return n.setGroup(slot, 0)
}

// SetSource opens the sandbox in a slot, and sends its packets from an address.
func (n *Network) SetSource(slot int, from netip.Addr) error {
	if err := n.setGroup(slot, sourceGroup(from)); err != nil {
		return err
	}
	return n.CheckSource(from)
}

// CheckSource says why traffic cannot come from an address.
func (n *Network) CheckSource(from netip.Addr) error {
	if !slices.Contains(n.cfg.Sources, from) {
		return errs.E("", errs.Unavailable, "egress address "+from.String()+" is no longer in this host's --egress-addresses", nil)
	}
	if routes, err := netlink.RouteGet(from.AsSlice()); err != nil || len(routes) == 0 || routes[0].Type != syscall.RTN_LOCAL {
		return errs.E("", errs.Unavailable, "egress address "+from.String()+" is not assigned to this host; the operator must add it to an interface", nil)
	}
	return nil
}

func (n *Network) setGroup(slot int, group uint32) error {
	link, err := netlink.LinkByName(n.device(slot))
	if err == nil && link.Attrs().Group != group {
		err = netlink.LinkSetGroup(link, int(group))
	}
	if err != nil {
		return errs.E("network.close", errs.IO, n.device(slot), err)
	}
	return nil
}

// Dial connects from the host on behalf of a sandbox, to the addresses that the
// firewall would let the sandbox reach.
func (n *Network) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	return n.DialFrom(ctx, netip.Addr{}, address)
}

// DialFrom is Dial with a source address, unless that is zero.
func (n *Network) DialFrom(ctx context.Context, from netip.Addr, address string) (net.Conn, error) {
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
	if from.IsValid() {
		if err := n.CheckSource(from); err != nil {
			return nil, err
		}
		dialer.LocalAddr = &net.TCPAddr{IP: from.AsSlice()}
	}
	return dialer.DialContext(ctx, "tcp4", address)
}

package network

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// table is named after the owner, so that agents of one host do not undo each
// other's rules.
func (n *Network) table() *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyINet, Name: "agentdrive-" + n.prefix}
}

// install replaces our table by the rules of cfg, in one transaction: there is
// no moment without rules.
func (n *Network) install(cfg Config) error {
	c, err := nftables.New()
	if err != nil {
		return err
	}
	t := n.table()
	c.AddTable(t) // so that there is one to delete
	c.DelTable(t)
	c.AddTable(t)
	accept := nftables.ChainPolicyAccept // of what is not from sandboxes
	chain := func(name string, hook *nftables.ChainHook, kind nftables.ChainType, prio *nftables.ChainPriority) *nftables.Chain {
		return c.AddChain(&nftables.Chain{Table: t, Name: name, Type: kind, Hooknum: hook, Priority: prio, Policy: &accept})
	}
	counts := map[string]int{}
	add := func(ch *nftables.Chain, parts ...[]expr.Any) {
		r := &nftables.Rule{Table: t, Chain: ch}
		for _, p := range parts {
			r.Exprs = append(r.Exprs, p...)
		}
		c.AddRule(r)
		counts[ch.Name]++
	}
	from, to := device(expr.MetaKeyIIFNAME, n.prefix, true), device(expr.MetaKeyOIFNAME, n.prefix, true)

	// A sandbox that administers its network can send under any address, and would
	// pass as part of a neighbour's connection. rp_filter is not enough: a host that
	// sets it loose for all devices overrides ours.
	early := chain("prerouting", nftables.ChainHookPrerouting, nftables.ChainTypeFilter, nftables.ChainPriorityRaw)
	add(early, from, forged(), verdict(expr.VerdictDrop))
	for _, a := range cfg.Sources {
		add(early, from, inGroup(sourceGroup(a), expr.CmpOpEq), verdict(expr.VerdictAccept))
	}
	// A sandbox whose source address has left the pool must not use the default one.
	add(early, from, inGroup(0, expr.CmpOpNeq), verdict(expr.VerdictDrop))

	// To the host itself: answers, and what is allowed.
	input := chain("input", nftables.ChainHookInput, nftables.ChainTypeFilter, nftables.ChainPriorityFilter)
	// Through the host: see doc.go.
	forward := chain("forward", nftables.ChainHookForward, nftables.ChainTypeFilter, nftables.ChainPriorityFilter)
	add(forward, from, clampSegments())
	add(forward, to, clampSegments())
	add(forward, device(expr.MetaKeyIIFNAME, n.probeDevices(), true), device(expr.MetaKeyOIFNAME, outsideDevices, true), verdict(expr.VerdictAccept))
	for _, ch := range []*nftables.Chain{input, forward} {
		add(ch, from, replies(), verdict(expr.VerdictAccept))
		add(ch, from, protocol(unix.NFPROTO_IPV6), verdict(expr.VerdictDrop))
		for _, a := range cfg.Allow {
			add(ch, from, destination(netip.PrefixFrom(a.Addr(), 32)), port(unix.IPPROTO_TCP, a.Port()), verdict(expr.VerdictAccept))
		}
		for _, a := range n.resolvers {
			for _, proto := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
				add(ch, from, destination(netip.PrefixFrom(a, 32)), port(proto, 53), verdict(expr.VerdictAccept))
			}
		}
	}
	if n.relay != nil {
		redirect := chain("dns", nftables.ChainHookPrerouting, nftables.ChainTypeNAT, nftables.ChainPriorityNATDest)
		toRelay := destination(netip.PrefixFrom(relayAddr, 32))
		for proto, number := range n.relay.ports() {
			add(redirect, from, toRelay, port(proto, 53), []expr.Any{
				&expr.Immediate{Register: 1, Data: relayAddr.AsSlice()},
				&expr.Immediate{Register: 2, Data: binary.BigEndian.AppendUint16(nil, number)},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1, RegProtoMin: 2},
			})
			add(input, from, toRelay, port(proto, number), verdict(expr.VerdictAccept))
			add(input, toRelay, port(proto, number), verdict(expr.VerdictDrop)) // the host's neighbours
		}
	}
	add(input, from, verdict(expr.VerdictDrop))
	add(forward, from, device(expr.MetaKeyOIFNAME, devices, true), verdict(expr.VerdictDrop))
	for _, p := range append(always(), cfg.Deny...) {
		add(forward, from, destination(p), verdict(expr.VerdictDrop))
	}
	// Into sandboxes comes nothing but answers; the host itself does not pass here.
	add(forward, to, replies(), verdict(expr.VerdictAccept))
	add(forward, to, verdict(expr.VerdictDrop))

	nat := chain("nat", nftables.ChainHookPostrouting, nftables.ChainTypeNAT, nftables.ChainPriorityNATSource)
	for _, a := range cfg.Sources {
		add(nat, source(netip.MustParsePrefix(pool)), inGroup(sourceGroup(a), expr.CmpOpEq), []expr.Any{
			&expr.Immediate{Register: 1, Data: a.AsSlice()},
			&expr.NAT{Type: expr.NATTypeSourceNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
		})
	}
	add(nat, source(netip.MustParsePrefix(pool)), device(expr.MetaKeyOIFNAME, devices, false), []expr.Any{&expr.Masq{}})
	n.ruleCounts = counts
	return c.Flush()
}

// Close takes the rules away. Sandboxes that are still there then have no way
// out of the host, but are not held off from the host itself: close when the
// last one is gone.
func (n *Network) Close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ruleCounts = nil
	n.relay.close()
	c, err := nftables.New()
	if err != nil {
		return err
	}
	c.DelTable(n.table())
	if err := c.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	_ = n.setDockerException(false) // what stays matches no device
	return nil
}

// clampSegments lowers the segment size that a TCP handshake announces to what both routes can carry.
// Behind an uplink with an MTU of 1450, a download from a server that gets no ICMP errors would hang otherwise.
func clampSegments() []expr.Any {
	const maxSegmentOption = 2
	return slices.Concat(transport(unix.IPPROTO_TCP), tcpFlags(tcpSYN|tcpRST, tcpSYN), []expr.Any{
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		&expr.Exthdr{SourceRegister: 1, Op: expr.ExthdrOpTcpopt, Type: maxSegmentOption, Offset: 2, Len: 2},
	})
}

const tcpSYN, tcpRST, tcpACK = 0x02, 0x04, 0x10

// tcpFlags matches a TCP header in which, of the flags in mask, exactly those in want are set.
func tcpFlags(mask, want byte) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 13, Len: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{want}},
	}
}

// device matches devices whose names begin with prefix, or all others.
func device(key expr.MetaKey, prefix string, is bool) []expr.Any {
	op := expr.CmpOpEq
	if !is {
		op = expr.CmpOpNeq
	}
	return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: op, Register: 1, Data: []byte(prefix)}}
}

// forged matches packets whose sender is not behind the device that they came by.
func forged() []expr.Any {
	return []expr.Any{
		&expr.Fib{Register: 1, FlagSADDR: true, FlagIIF: true, ResultOIF: true},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: make([]byte, 4)},
	}
}

// replies matches the reply direction of tracked connections. The other direction
// is always filtered, which cuts connections opened while the rules were missing.
func replies() []expr.Any {
	const replyDirection = 1 // IP_CT_DIR_REPLY
	return append([]expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyDIRECTION},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{replyDirection}},
	}, inState(expr.CtStateBitESTABLISHED|expr.CtStateBitRELATED)...)
}

func inState(bits uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeySTATE},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Xor: make([]byte, 4), Mask: binaryutil.NativeEndian.PutUint32(bits)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
	}
}

func protocol(family byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{family}}}
}

func source(p netip.Prefix) []expr.Any      { return address(0, p) }
func destination(p netip.Prefix) []expr.Any { return address(1, p) }

// address matches the first or the second address of an IP header.
func address(index uint32, p netip.Prefix) []expr.Any {
	family, offset, size := byte(unix.NFPROTO_IPV4), uint32(12), uint32(net.IPv4len)
	if p.Addr().Is6() {
		family, offset, size = unix.NFPROTO_IPV6, 8, net.IPv6len
	}
	return append(protocol(family),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset + index*size, Len: size},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: size, Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()), Xor: make([]byte, size)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: p.Masked().Addr().AsSlice()})
}

func transport(proto byte) []expr.Any {
	return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{proto}}}
}

func port(proto byte, n uint16) []expr.Any {
	return append(transport(proto),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.BigEndian.AppendUint16(nil, n)})
}

func verdict(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

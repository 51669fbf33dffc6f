package network

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/thread"
)

// proxyMark is on the sockets of DialInPod. A process needs NET_ADMIN or NET_RAW to set it.
// It has none of the bits that kube-proxy, Calico and Cilium use.
const proxyMark = 0x5b

const podFilterTable = "agentdrive-egress"

// ClosePod drops all that a pod or its guest sends, except through DialInPod, to the open TCP addresses, and replies from the
// TCP ports on which it is served. The rules outlast this process.
//
// Cilium replaces the address of a Service by that of a backend before these rules see it. So a connection to
// another IPv4 address with the port of an open one goes to that port of node.ProxyAddress, which can relay it.
func ClosePod(pod *os.File, open []netip.AddrPort, served []uint16) error {
	var rules podRules
	rules.add(expr.VerdictAccept, device(expr.MetaKeyOIFNAME, "lo\x00", true))
	rules.add(expr.VerdictAccept, onTap(expr.MetaKeyOIFNAME))
	rules.add(expr.VerdictAccept, []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(proxyMark)},
	})
	const neighborSolicitation, neighborAdvertisement = 135, 136
	for _, kind := range []byte{neighborSolicitation, neighborAdvertisement} {
		rules.add(expr.VerdictAccept, startsWith(unix.IPPROTO_ICMPV6, []byte{kind}))
	}
	for _, n := range served {
		from := startsWith(unix.IPPROTO_TCP, binary.BigEndian.AppendUint16(nil, n))
		rules.add(expr.VerdictDrop, slices.Concat(from, tcpFlags(tcpSYN|tcpACK, tcpSYN))) // the workload can take a port from its server
		rules.add(expr.VerdictAccept, from)
	}
	for _, a := range open {
		rules.add(expr.VerdictAccept, slices.Concat(destination(netip.PrefixFrom(a.Addr(), a.Addr().BitLen())), port(unix.IPPROTO_TCP, a.Port())))
	}
	proxy := netip.MustParseAddr(node.ProxyAddress)
	rules.add(expr.VerdictAccept, destination(netip.PrefixFrom(proxy, 32))) // a redirected packet keeps its first device
	redirect := slices.Clone(rules)
	for _, a := range open {
		redirect = append(redirect, slices.Concat(protocol(unix.NFPROTO_IPV4), port(unix.IPPROTO_TCP, a.Port()), []expr.Any{
			&expr.Immediate{Register: 1, Data: proxy.AsSlice()},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
		}))
	}
	rules.add(expr.VerdictDrop, nil)
	return podTable{redirect: redirect, output: rules, forward: podRules{verdict(expr.VerdictDrop)}}.install(pod, podFilterTable)
}

// OpenPod undoes ClosePod.
func OpenPod(pod *os.File) error { return podTable{}.install(pod, podFilterTable) }

// startsWith matches the first bytes of a transport header.
func startsWith(proto byte, data []byte) []expr.Any {
	return append(transport(proto),
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Len: uint32(len(data))},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: data})
}

// DialInPod connects from a pod's network namespace, so that the cluster's policies for the pod apply.
func DialInPod(ctx context.Context, pod *os.File, to netip.AddrPort) (conn net.Conn, err error) {
	dialer := net.Dialer{Timeout: 30 * time.Second, Control: func(_, _ string, c syscall.RawConn) (err error) {
		controlErr := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, proxyMark) })
		return errors.Join(controlErr, err)
	}}
	if slices.ContainsFunc(always(), func(p netip.Prefix) bool { return p.Contains(to.Addr()) }) {
		return nil, errors.New(to.String() + " is a local address, which sandboxes cannot reach")
	}
	err = thread.InNetwork(pod, func() (err error) {
		conn, err = dialer.DialContext(ctx, "tcp4", to.String()) // with one address, it makes the socket on this thread
		return err
	})
	return conn, err
}

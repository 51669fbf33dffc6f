package network

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/dnswire"
)

// relayAddr is the name server of sandboxes whose host has its own only on loopback or IPv6. The host's end of each link has this address.
var relayAddr = netip.MustParseAddr("198.19.255.53")

// maxRelayed limits the queries and connections of one sandbox.
const maxRelayed = 128

// nameRelay passes queries to the host's name servers. Port 53 may be taken, so the firewall leads to its ports.
// A sandbox with domain rules cannot reach the relay, because all its packets are dropped before.
type nameRelay struct {
	servers []netip.AddrPort
	udp     net.PacketConn
	tcp     net.Listener

	mu     sync.Mutex // guards active; leaf
	active map[netip.Addr]int
}

func startRelay(servers []netip.AddrPort) (_ *nameRelay, err error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) { // no link has the address yet
		controlErr := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
		return errors.Join(controlErr, err)
	}}
	r, address := &nameRelay{servers: servers, active: map[netip.Addr]int{}}, netip.AddrPortFrom(relayAddr, 0).String()
	if r.udp, err = config.ListenPacket(context.Background(), "udp4", address); err != nil {
		return nil, err
	}
	if r.tcp, err = config.Listen(context.Background(), "tcp4", address); err != nil {
		return nil, errors.Join(err, r.udp.Close())
	}
	go r.serveUDP()
	go r.serveTCP()
	return r, nil
}

func (r *nameRelay) close() {
	if r != nil {
		r.udp.Close()
		r.tcp.Close()
	}
}

func addrPort(a net.Addr) netip.AddrPort { return netip.MustParseAddrPort(a.String()) }

// ports returns the relay's ports by protocol.
func (r *nameRelay) ports() map[byte]uint16 {
	return map[byte]uint16{unix.IPPROTO_UDP: addrPort(r.udp.LocalAddr()).Port(), unix.IPPROTO_TCP: addrPort(r.tcp.Addr()).Port()}
}

// admit runs serve in the background, unless the sender is at its limit.
func (r *nameRelay) admit(from net.Addr, serve func()) bool {
	sender := addrPort(from).Addr()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.active[sender] >= maxRelayed {
		return false
	}
	r.active[sender]++
	go func() {
		serve()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.active[sender]--
	}()
	return true
}

func (r *nameRelay) serveUDP() {
	for {
		query := make([]byte, 1500)
		n, from, err := r.udp.ReadFrom(query)
		if err != nil {
			return
		}
		r.admit(from, func() {
			if reply, err := dnswire.Exchange("udp", query[:n], r.servers...); err == nil {
				_, _ = r.udp.WriteTo(reply, from) // the client asks again
			}
		})
	}
}

func (r *nameRelay) serveTCP() {
	for {
		conn, err := r.tcp.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // out of descriptors
			time.Sleep(100 * time.Millisecond)
			continue
		}
		serve := func() {
			defer conn.Close()
			dnswire.ServeStream(conn, func(query []byte) ([]byte, error) { return dnswire.Exchange("tcp", query, r.servers...) })
		}
		if !r.admit(conn.RemoteAddr(), serve) {
			conn.Close()
		}
	}
}

package network

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/fstest"

	"github.com/vishvananda/netns"

	"agentdrive/controlplane/node/internal/dnswire"
	"agentdrive/internal/testing/need"
)

func TestChoiceOfNameServers(t *testing.T) {
	for _, c := range []struct{ etc, systemd, want string }{
		{"nameserver 192.0.2.1", "nameserver 192.0.2.2", "[192.0.2.1:53]"},
		{"nameserver 127.0.0.53", "nameserver 192.0.2.2", "[192.0.2.2:53]"},
		{"nameserver 127.0.0.53", "nameserver 2001:db8::1", "[127.0.0.53:53]"},
		{"nameserver 127.0.0.11\nnameserver ::1", "", "[127.0.0.11:53 [::1]:53]"},
		{"", "", "[127.0.0.1:53]"},
	} {
		got, err := nameServers(fstest.MapFS{"etc/resolv.conf": {Data: []byte(c.etc)}, "run/systemd/resolve/resolv.conf": {Data: []byte(c.systemd)}})
		if err != nil || fmt.Sprint(got) != c.want {
			t.Errorf("%+v: %v, %v", c, got, err)
		}
	}
}

// echoServers return each query on loopback, the first over UDP and the second over TCP.
func echoServers(t *testing.T) []netip.AddrPort {
	udp, udpErr := net.ListenPacket("udp4", "127.0.0.11:0")
	tcp, tcpErr := net.Listen("tcp4", "127.0.0.11:0")
	if err := errors.Join(udpErr, tcpErr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { udp.Close(); tcp.Close() })
	go func() {
		query := make([]byte, 100)
		for n, from, err := udp.ReadFrom(query); err == nil; n, from, err = udp.ReadFrom(query) {
			udp.WriteTo(query[:n], from)
		}
	}()
	go func() {
		for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
			io.Copy(conn, conn)
			conn.Close()
		}
	}()
	return []netip.AddrPort{addrPort(udp.LocalAddr()), addrPort(tcp.Addr())}
}

func TestNameServerOnLoopback(t *testing.T) {
	need.Time(t)
	need.Network(t)
	servers := echoServers(t) // in the namespace of the relay's goroutines
	ownHost(t)
	ns, cfg := newNamespace(t), Config{Owner: t.TempDir()}
	before, err := open(cfg, servers)
	if err == nil {
		err = before.Attach(0, ns)
	}
	if err != nil {
		t.Fatal(err)
	}
	before.relay.close() // the sandbox outlives its control plane
	n, err := open(cfg, servers)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	ask := func(network string) (reply []byte, err error) {
		err = within(t, netns.NsHandle(ns.Fd()), func() (err error) {
			reply, err = dnswire.Exchange(network, []byte("query"), netip.AddrPortFrom(n.Resolvers()[0], 53))
			return err
		})
		return reply, err
	}
	for _, network := range []string{"udp", "tcp"} {
		if reply, err := ask(network); string(reply) != "query" {
			t.Errorf("%s: %q, %v", network, reply, err)
		}
	}
	if err := errors.Join(n.Check(), n.SetClosed(0, true)); err != nil {
		t.Fatal(err)
	}
	if _, err := ask("udp"); err == nil {
		t.Error("a sandbox with domain rules has reached the relay")
	}
}

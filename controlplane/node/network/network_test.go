package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func TestAddressesAreApart(t *testing.T) {
	seen := map[netip.Addr]bool{}
	for slot := range Slots {
		host, sandbox := Addresses(slot)
		if seen[host] || seen[sandbox] || !netip.MustParsePrefix(pool).Contains(sandbox) {
			t.Fatalf("slot %d: %v, %v", slot, host, sandbox)
		}
		seen[host], seen[sandbox] = true, true
	}
}

func TestLoopbackIsNeverAllowed(t *testing.T) {
	_, err := Open(Config{Owner: t.Name(), Allow: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:80")}})
	if !errs.Is(err, errs.Invalid) {
		t.Error(err)
	}
}

// within runs f in a network namespace, on a thread that ends with it.
func within(t *testing.T, ns netns.NsHandle, f func() error) error {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		err := unix.Setns(int(ns), unix.CLONE_NEWNET)
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

// newNamespace makes an empty network namespace.
func newNamespace(t *testing.T) *os.File {
	t.Helper()
	f, err := emptyNamespace()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// ownHost gives the test a network of its own to play the host's, so that it
// changes nothing here and several can run at once: its goroutine's thread stays
// there and ends with it.
func ownHost(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	if err := up(&netlink.Handle{}, "lo", netip.Addr{}); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("0"), 0); err != nil { // the host's was copied
		t.Fatal(err)
	}
}

// outside is a host somewhere: a namespace behind a link of its own, which has
// the given addresses and listens at port 80 of each. The packets of this test
// never leave the machine.
func outside(t *testing.T, addresses ...string) {
	t.Helper()
	ns := newNamespace(t)
	const name = "adout"
	veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: "eth0", PeerNamespace: netlink.NsFd(int(ns.Fd()))}
	if err := netlink.LinkAdd(veth); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := netlink.LinkDel(veth); err != nil {
			t.Error(err)
		}
	})
	gateway := netip.MustParseAddr("203.0.113.130")
	if err := up(&netlink.Handle{}, name, gateway); err != nil {
		t.Fatal(err)
	}
	far, err := netlink.NewHandleAt(netns.NsHandle(ns.Fd()), unix.NETLINK_ROUTE)
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	if err := up(far, "eth0", gateway.Next()); err != nil {
		t.Fatal(err)
	}
	near, err := netlink.LinkByName(name)
	if err != nil {
		t.Fatal(err)
	}
	link, err := far.LinkByName("eth0")
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range addresses {
		ip := &net.IPNet{IP: net.ParseIP(a).To4(), Mask: net.CIDRMask(32, 32)}
		if err := far.AddrAdd(link, &netlink.Addr{IPNet: ip}); err != nil {
			t.Fatal(err)
		}
		if err := netlink.RouteAdd(&netlink.Route{Dst: ip, LinkIndex: near.Attrs().Index}); err != nil {
			t.Fatal(err)
		}
	}
	err = within(t, netns.NsHandle(ns.Fd()), func() error {
		for _, port := range []string{":80", ":53"} {
			l, err := net.Listen("tcp4", port)
			if err != nil {
				return err
			}
			t.Cleanup(func() { l.Close() })
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestWhatASandboxReaches(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	ownHost(t)
	const public, metadata, private, allowed = "203.0.113.200", "169.254.77.77", "10.77.77.77", "10.77.77.78"
	outside(t, public, metadata, private, allowed)
	n, err := Open(Config{Owner: t.TempDir(), Allow: []netip.AddrPort{netip.MustParseAddrPort(allowed + ":80")}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	})
	if !n.Forwards() {
		t.Error("the host did not forward before, and nobody is told of the change")
	}
	const slot = Slots - 1
	ns := newNamespace(t)
	if err := n.Attach(slot, ns); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for range 2 { // again is no error
			if err := n.Detach(slot); err != nil {
				t.Error(err)
			}
		}
	})
	connect := func(address string, limit time.Duration) error {
		return within(t, netns.NsHandle(ns.Fd()), func() error {
			c, err := net.DialTimeout("tcp4", address+":80", limit)
			if err != nil {
				return err
			}
			return c.Close()
		})
	}
	for _, a := range []string{public, allowed} {
		if err := connect(a, 30*time.Second); err != nil {
			t.Errorf("%s is out of reach: %v", a, err)
		}
	}
	for _, a := range []string{metadata, private} {
		c, err := net.DialTimeout("tcp4", a+":80", 30*time.Second) // the host itself may
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
		if err := connect(a, time.Second); err == nil {
			t.Errorf("%s is reached", a)
		}
		if _, err := n.Dial(t.Context(), "tcp", a+":80"); !strings.Contains(fmt.Sprint(err), "local or private") {
			t.Errorf("%s through the egress proxy: %v", a, err)
		}
	}
	for address, reached := range map[string]bool{public: true, allowed: true, "203.0.113.130": false} { // the last is the host
		c, err := n.Dial(t.Context(), "tcp", address+":80")
		if err == nil {
			c.Close()
		}
		if reached && err != nil || !reached && !strings.Contains(fmt.Sprint(err), "local or private") {
			t.Errorf("%s through the egress proxy: %v", address, err)
		}
	}
	if err := errors.Join(n.SetClosed(slot, true), n.install(n.cfg)); err != nil { // as after a restart
		t.Fatal(err)
	}
	for _, a := range []string{public, allowed} {
		if err := connect(a, 300*time.Millisecond); err == nil {
			t.Errorf("a closed sandbox reaches %s", a)
		}
	}
	if err := errors.Join(n.SetClosed(slot, false), connect(public, 30*time.Second)); err != nil {
		t.Errorf("after reopening: %v", err)
	}
}

// On Azure, the host's name server is also a metadata service. An address for
// documentation stands in for it.
func TestDeniedNameServerIsReachedOnlyOnPort53(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	ownHost(t) // rules and links end with it
	const server = "203.0.113.53"
	outside(t, server)
	n, err := Open(Config{Owner: t.TempDir(), Deny: prefixes(server + "/32")})
	if err != nil {
		t.Fatal(err)
	}
	n.resolvers = []netip.Addr{netip.MustParseAddr(server)}
	ns := newNamespace(t)
	if err := errors.Join(n.install(n.cfg), n.Attach(0, ns)); err != nil {
		t.Fatal(err)
	}
	connect := func(port string, limit time.Duration) error {
		return within(t, netns.NsHandle(ns.Fd()), func() error {
			c, err := net.DialTimeout("tcp4", server+port, limit)
			if err != nil {
				return err
			}
			return c.Close()
		})
	}
	if err := connect(":53", 30*time.Second); err != nil {
		t.Errorf("the name server is out of reach: %v", err)
	}
	if connect(":80", 300*time.Millisecond) == nil {
		t.Error("its port 80 is reached")
	}
}

func TestNoForgedSender(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ownHost(t) // rules and links end with it
	must(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("2"), 0))
	n, err := Open(Config{Owner: t.TempDir()})
	must(err)
	attacker := newNamespace(t)
	must(n.Attach(0, attacker))
	must(n.Attach(1, newNamespace(t)))
	_, own := Addresses(0)
	host, neighbour := Addresses(1)
	at := func(a netip.Addr) *net.UDPAddr { return net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 7000)) }

	// The host asks both, so that answers of both pass; the attacker gives both.
	service, err := net.ListenUDP("udp4", at(host))
	must(err)
	defer service.Close()
	for _, a := range []netip.Addr{neighbour, own} {
		_, err := service.WriteTo([]byte("?"), at(a))
		must(err)
	}
	must(within(t, netns.NsHandle(attacker.Fd()), func() error {
		lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}
		if err := netlink.AddrAdd(lo, &netlink.Addr{IPNet: netlink.NewIPNet(neighbour.AsSlice())}); err != nil {
			return err
		}
		for _, a := range []netip.Addr{own, neighbour, own} {
			c, err := net.DialUDP("udp4", at(a), at(host))
			if err != nil {
				return err
			}
			_, err = c.Write([]byte("!"))
			if err := errors.Join(err, c.Close()); err != nil {
				return err
			}
		}
		return nil
	}))
	must(service.SetDeadline(time.Now().Add(30 * time.Second)))
	for range 2 {
		_, from, err := service.ReadFromUDPAddrPort(make([]byte, 1))
		must(err)
		if from.Addr() != own {
			t.Errorf("a packet of %v passed as one of %v", own, from.Addr())
		}
	}
}

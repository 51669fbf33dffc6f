package network

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func check(t *testing.T, all ...error) {
	t.Helper()
	if err := errors.Join(all...); err != nil {
		t.Fatal(err)
	}
}

// shell runs a script in the test's host, with the namespaces as descriptors 3 and up.
func shell(t *testing.T, script string, namespaces ...*os.File) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.ExtraFiles = namespaces
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// segmentSize connects two namespaces, and returns the largest TCP segment that the server would send.
func segmentSize(t *testing.T, client, server netns.NsHandle, address string) (size int) {
	t.Helper()
	var l net.Listener
	check(t, within(t, server, func() (err error) { l, err = net.Listen("tcp4", address); return err }))
	defer l.Close()
	var out net.Conn
	check(t, within(t, client, func() (err error) { out, err = net.DialTimeout("tcp4", address, time.Minute); return err }))
	defer out.Close()
	in, err := l.Accept()
	check(t, err)
	defer in.Close()
	raw, err := in.(*net.TCPConn).SyscallConn()
	check(t, err)
	check(t, raw.Control(func(fd uintptr) { size, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) }))
	check(t, err)
	return size
}

// Larger segments never arrive from a server that gets no ICMP errors.
const smallMTU, largestSegment = 1400, 1360

func TestSandboxSegmentsFitTheUplink(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	ownHost(t)
	sandbox, server := newNamespace(t), newNamespace(t)
	shell(t, `far="nsenter --net=/proc/self/fd/3"
		ip link add uplink mtu 1400 type veth peer name eth0 mtu 1500 netns /proc/self/fd/3
		ip address add 203.0.113.1/24 dev uplink; ip link set uplink up
		$far ip address add 203.0.113.2/24 dev eth0; $far ip link set eth0 up`, server)
	n, err := Open(Config{Owner: t.TempDir()})
	check(t, err)
	check(t, n.Attach(0, sandbox))
	if size := segmentSize(t, netns.NsHandle(sandbox.Fd()), netns.NsHandle(server.Fd()), "203.0.113.2:443"); size > largestSegment {
		t.Errorf("the server sends segments of %d bytes", size)
	}
}

func TestGuestSegmentsFitThePod(t *testing.T) {
	pod, inPod := newPod(t)
	guest := newNamespace(t)
	shell(t, `pod="nsenter --net=/proc/self/fd/3" guest="nsenter --net=/proc/self/fd/4" router=`+node.VMHost+`
		$pod ip link add tap0 type veth peer name eth0 netns /proc/self/fd/4
		$pod ip address add $router/31 dev tap0; $pod ip link set tap0 up; $pod sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
		$guest ip address add `+node.VMGuest+`/31 dev eth0; $guest ip link set eth0 up; $guest ip route add default via $router`, pod, guest)
	host, err := netns.Get()
	check(t, err)
	defer host.Close()
	check(t, inPod(masquerade), GuardGuest(pod), inPod(func() error {
		return netlink.LinkSetMTU(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}, smallMTU)
	}))
	if size := segmentSize(t, netns.NsHandle(guest.Fd()), host, "192.0.2.1:443"); size > largestSegment {
		t.Errorf("the server sends segments of %d bytes", size)
	}
}

// dropByDefault creates the chain that `iptables -P FORWARD DROP` does, and some empty ones.
func dropByDefault(t *testing.T, others ...string) *nftables.Chain {
	var c nftables.Conn
	table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "filter"})
	forward := c.AddChain(&nftables.Chain{
		Table: table, Name: "FORWARD", Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward,
		Priority: nftables.ChainPriorityFilter, Policy: new(nftables.ChainPolicyDrop),
	})
	for _, name := range others {
		c.AddChain(&nftables.Chain{Table: table, Name: name})
		c.AddRule(&nftables.Rule{Table: table, Chain: forward, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: name}}})
	}
	check(t, c.Flush())
	return forward
}

func TestSandboxesPassDockersPolicy(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	ownHost(t)
	const public, private = "203.0.113.200", "10.77.77.77"
	outside(t, public, private)
	forward := dropByDefault(t, "DOCKER-USER")
	var n *Network
	for range 2 { // as after a restart
		var err error
		n, err = Open(Config{Owner: t.Name()})
		check(t, err)
	}
	sandbox := newNamespace(t)
	check(t, n.Attach(0, sandbox))
	connect := func(to string, limit time.Duration) error {
		return within(t, netns.NsHandle(sandbox.Fd()), func() error {
			return dialFrom(0, netip.AddrPortFrom(netip.MustParseAddr(to), 80).String(), limit)
		})
	}
	check(t, connect(public, 20*time.Second))
	if connect(private, 200*time.Millisecond) == nil {
		t.Error("the sandbox reaches a private address")
	}
	wantRules := func(want int) {
		t.Helper()
		if rules, err := new(nftables.Conn).GetRules(forward.Table, forward); err != nil || len(rules) != want {
			t.Errorf("Docker's chain has %d rules, want %d: %v", len(rules), want, err)
		}
	}
	wantRules(3)
	check(t, n.Close())
	wantRules(1)
}

func TestCheckFollowsTheFirewall(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	ownHost(t)
	n, err := Open(Config{Owner: t.TempDir()})
	check(t, err)
	check(t, n.Check())
	forward := dropByDefault(t) // as ufw does
	n.probed.Store(false)
	if err := n.Check(); !strings.Contains(errs.HintOf(err), "-o adsb+") {
		t.Errorf("with a firewall that drops: %v", err)
	}
	if links, err := netlink.LinkList(); len(links) != 1 || err != nil {
		t.Errorf("the probe has left %d links: %v", len(links)-1, err)
	}

	host, err := netns.Get()
	check(t, err)
	defer host.Close()
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan error)
	go func() {
		stopped <- within(t, host, func() error { n.Watch(ctx, slog.New(slog.DiscardHandler)); return nil })
	}()
	defer func() { cancel(); check(t, <-stopped) }()
	var docker nftables.Conn // it starts after the control plane
	docker.AddChain(&nftables.Chain{Table: forward.Table, Name: "DOCKER-USER"})
	check(t, docker.Flush())
	for deadline := time.Now().Add(time.Minute); n.Check() != nil; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal(n.Check())
		}
	}
}

// The kernel interrupts a long listing of addresses when one changes, as for each pod that starts or ends.
func TestHostIsBlockedWhileItsAddressesChange(t *testing.T) {
	pod, _ := newPod(t)
	shell(t, `for i in $(seq 250); do echo "address add 198.51.100.$i/32 dev pod"; done | ip -batch -`)
	churn := exec.Command("sh", "-ec", `for i in $(seq 3000); do
		echo "address add 203.0.113.1/32 dev pod"; echo "address del 203.0.113.1/32 dev pod"; done | ip -batch -`)
	check(t, churn.Start())
	ended := make(chan error, 1)
	go func() { ended <- churn.Wait() }()
	var err error
	for len(ended) == 0 && err == nil {
		_, err = hostNetworks()
	}
	check(t, err, <-ended, BlockHost(pod, nil))
}

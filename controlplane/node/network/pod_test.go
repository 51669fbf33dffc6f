package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"agentdrive/controlplane/node"
	"agentdrive/internal/testing/need"
)

// newPod connects a namespace at 192.0.2.2 to a host of the test's own at 192.0.2.1. Both listen on ports 22, 53 and 8126.
func newPod(t *testing.T) (pod *os.File, inPod func(func() error) error) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	ownHost(t)
	pod = newNamespace(t)
	inPod = func(f func() error) error { return within(t, netns.NsHandle(pod.Fd()), f) }
	setup := exec.Command("sh", "-ec", `
		address() { $3 ip address add 192.0.2.$2/24 dev $1; $3 ip address add 2001:db8::$2/64 dev $1 nodad; $3 ip link set $1 up; }
		pod="nsenter --net=/proc/self/fd/3"
		ip link add pod type veth peer name eth0 netns /proc/self/fd/3
		address pod 1; address eth0 2 "$pod"; $pod ip link set lo up
		ip link add kube-ipvs0 type veth; ip address add 192.0.2.3/32 dev kube-ipvs0`)
	setup.ExtraFiles = []*os.File{pod}
	if out, err := setup.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	listen := func() error {
		for _, port := range []int{22, 53, 8126} {
			for _, network := range []string{"tcp4", "tcp6"} {
				l, err := net.Listen(network, fmt.Sprint(":", port))
				if err != nil {
					return err
				}
				t.Cleanup(func() { l.Close() })
			}
		}
		return nil
	}
	if err := errors.Join(listen(), inPod(listen)); err != nil {
		t.Fatal(err)
	}
	return pod, inPod
}

func dialFrom(port int, address string, limit time.Duration) error {
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: limit}).Dial("tcp", address)
	if err == nil {
		conn.Close()
	}
	return err
}

func TestClosePod(t *testing.T) {
	pod, inPod := newPod(t)
	const served, servedAndFree = 22, 7403
	if err := ClosePod(pod, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:8126")}, []uint16{served, servedAndFree}); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(dialFrom(0, "192.0.2.2:22", time.Minute), inPod(func() error { return dialFrom(0, "192.0.2.1:8126", time.Minute) })); err != nil {
		t.Error(err)
	}
	for _, port := range []int{0, servedAndFree} {
		if inPod(func() error { return dialFrom(port, "192.0.2.1:22", 200*time.Millisecond) }) == nil {
			t.Error("the pod connects from port", port)
		}
	}
}

// A namespace behind a link with the name of the tap device stands for the guest.
func TestGuestHasThePodsRules(t *testing.T) {
	pod, inPod := newPod(t)
	guest := newNamespace(t)
	inGuest := func(f func() error) error { return within(t, netns.NsHandle(guest.Fd()), f) }
	setup := exec.Command("sh", "-ec", `
		pod="nsenter --net=/proc/self/fd/3" guest="nsenter --net=/proc/self/fd/4"
		$pod ip link add tap0 type veth peer name eth0 netns /proc/self/fd/4
		$pod ip address add $0/31 dev tap0; $pod ip link set tap0 up; $pod sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
		$guest ip address add $1/31 dev eth0; $guest ip link set eth0 up; $guest ip route add default via $0
		ip route add $0/31 via 192.0.2.2`, node.VMHost, node.VMGuest)
	setup.ExtraFiles = []*os.File{pod, guest}
	if out, err := setup.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var l net.Listener
	err := inGuest(func() (err error) { l, err = net.Listen("tcp", ":22"); return err })
	if err := errors.Join(err, inPod(masquerade), GuardGuest(pod), BlockHost(pod, []uint16{8126})); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	inHost := func(f func() error) error { return f() }
	want := func(from func(func() error) error, address string, open bool) {
		t.Helper()
		limit := map[bool]time.Duration{true: time.Minute, false: 200 * time.Millisecond}[open]
		if err := from(func() error { return dialFrom(0, address, limit) }); (err == nil) != open {
			t.Errorf("%s should be open: %v; got %v", address, open, err)
		}
	}
	want(inGuest, "192.0.2.1:8126", true)
	want(inGuest, "192.0.2.1:22", false)
	want(inHost, node.VMGuest+":22", false)
	want(inHost, node.VMHost+":22", false)
	if err := ClosePod(pod, nil, nil); err != nil {
		t.Fatal(err)
	}
	want(inGuest, "192.0.2.1:8126", false)
	want(inGuest, node.VMHost+":22", true)
	want(inPod, node.VMGuest+":22", true)
}

func TestBlockHost(t *testing.T) {
	pod, inPod := newPod(t)
	if err := errors.Join(BlockHost(pod, []uint16{22}), BlockHost(pod, []uint16{8126})); err != nil {
		t.Fatal(err)
	}
	dial := func(address string, limit time.Duration) error { return dialFrom(0, address, limit) }
	for _, open := range []string{"192.0.2.1:53", "192.0.2.1:8126", "[2001:db8::1]:8126", "192.0.2.3:22", "127.0.0.1:22"} {
		if err := inPod(func() error { return dial(open, time.Minute) }); err != nil {
			t.Error(err)
		}
	}
	for _, blocked := range []string{"192.0.2.1:22", "[2001:db8::1]:22"} {
		if inPod(func() error { return dial(blocked, 200*time.Millisecond) }) == nil {
			t.Error("the pod reaches", blocked)
		}
	}
	if err := dial("192.0.2.2:22", time.Minute); err != nil {
		t.Error("the host does not reach the pod:", err)
	}
}

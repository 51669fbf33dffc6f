package network

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netns"

	"agentdrive/internal/testing/need"
)

func TestFirewallIsReinstalled(t *testing.T) {
	need.Network(t)
	need.Programs(t, "ip", "nsenter")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ownHost(t)
	hostNS, err := netns.Get()
	must(err)
	defer hostNS.Close()
	n, err := Open(Config{Owner: t.TempDir()})
	must(err)
	if reinstalled, err := n.ensureRules(); reinstalled || err != nil {
		t.Fatalf("intact rules: reinstalled %v, %v", reinstalled, err)
	}
	nft, err := nftables.New(nftables.WithNetNSFd(int(hostNS)))
	must(err)
	installed := func() bool {
		rules, err := nft.GetRules(n.table(), &nftables.Chain{Name: "input"})
		return err == nil && len(rules) > 0
	}

	nft.FlushRuleset()
	must(nft.Flush())
	sandbox := newNamespace(t)
	must(n.Attach(0, sandbox))
	if !installed() {
		t.Fatal("a sandbox was attached without a firewall")
	}

	// A connection opened while the rules are missing must not survive their return.
	nft.FlushChain(&nftables.Chain{Table: n.table(), Name: "input"})
	must(nft.Flush())
	host, _ := Addresses(0)
	l, err := net.Listen("tcp4", netip.AddrPortFrom(host, 0).String())
	must(err)
	defer l.Close()
	var client net.Conn
	must(within(t, netns.NsHandle(sandbox.Fd()), func() (err error) {
		client, err = net.DialTimeout("tcp4", l.Addr().String(), 30*time.Second)
		return err
	}))
	defer client.Close()
	server, err := l.Accept()
	must(err)
	defer server.Close()

	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan error)
	go func() {
		stopped <- within(t, hostNS, func() error { n.Watch(ctx, slog.New(slog.DiscardHandler)); return nil })
	}()
	defer func() { cancel(); must(<-stopped) }()
	for _, flush := range []func(){func() {}, nft.FlushRuleset, func() { nft.FlushTable(n.table()) }} {
		flush()
		must(nft.Flush())
		start := time.Now()
		for ; !installed(); time.Sleep(time.Millisecond) {
			if time.Since(start) > 30*time.Second {
				t.Fatal("the firewall was not reinstalled")
			}
		}
		t.Log("reinstalled after", time.Since(start))
	}
	_, err = client.Write([]byte("x"))
	must(err)
	must(server.SetDeadline(time.Now().Add(200 * time.Millisecond)))
	if _, err := server.Read(make([]byte, 1)); err == nil {
		t.Error("the sandbox still reaches the host")
	}
}

func TestForwardingIsRestored(t *testing.T) {
	need.Network(t)
	ownHost(t)
	hostNS, err := netns.Get()
	if err != nil {
		t.Fatal(err)
	}
	defer hostNS.Close()
	n, err := Open(Config{Owner: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	const file = "/proc/sys/net/ipv4/ip_forward"
	if err := os.WriteFile(file, []byte("0"), 0); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan error)
	go func() {
		stopped <- within(t, hostNS, func() error { n.Watch(ctx, slog.New(slog.DiscardHandler)); return nil })
	}()
	defer func() { cancel(); <-stopped }()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if value, _ := os.ReadFile(file); string(value) == "1\n" {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("ip_forward is still %q", value)
		}
	}
}

// udev leaves a link alone if its creator has chosen the address.
func TestLinksHaveAChosenAddress(t *testing.T) {
	need.Network(t)
	need.Programs(t, "unshare", "mount")
	ownHost(t)
	n, err := Open(Config{Owner: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := n.Attach(0, newNamespace(t)); err != nil {
		t.Fatal(err)
	}
	const script, chosen = `mount -t sysfs -o ro sysfs "$0" && cat "$0/class/net/$1/addr_assign_type"`, "3\n" // NET_ADDR_SET
	if out, err := exec.Command("unshare", "--mount", "sh", "-c", script, t.TempDir(), n.device(0)).CombinedOutput(); string(out) != chosen {
		t.Errorf("addr_assign_type is %q: %v", out, err)
	}
}

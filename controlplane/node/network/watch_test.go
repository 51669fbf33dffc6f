package network

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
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

package setup

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

func TestParseHosts(t *testing.T) {
	for text, want := range map[string]string{
		"\ufeff10.0.0.2, 10.0.0.1,\r\n":   "10.0.0.1:7001 10.0.0.2:7001",
		"B:7101 a:7001":                   "a:7001 b:7101",
		"FD00:0::1,[fd00::2]:9,[fd00::3]": "[fd00::1]:7001 [fd00::2]:9 [fd00::3]:7001",
	} {
		if hosts, err := ParseHosts("--hosts", text); err != nil || strings.Join(metaAddresses(hosts), " ") != want {
			t.Errorf("%q: %v, %v", text, hosts, err)
		}
	}
	for _, text := range []string{"", "a,A", "a:0", "a:65535", "a:x", ":7001", "0.0.0.0", "127.0.0.1", "localhost", "1=a:7001", "http://a"} {
		if hosts, err := ParseHosts("--hosts", text); !errs.Is(err, errs.Usage) || errs.HintOf(err) == "" {
			t.Errorf("%q: %v, %v", text, hosts, err)
		}
	}
}

func TestFindLocal(t *testing.T) {
	hosts, own := []Host{{"10.0.0.1", 7001}, {"10.0.0.2", 7001}}, []netip.Addr{netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.1")}
	if local, err := findLocal(t.Context(), hosts, own[:1]); err != nil || local.listenAddress(local.chunkAddress()) != "10.0.0.2:7002" {
		t.Errorf("%v, %v", local, err)
	}
	for _, own := range [][]netip.Addr{nil, own} {
		if local, err := findLocal(t.Context(), hosts, own); !errs.Is(err, errs.Usage) {
			t.Errorf("with %v: %v, %v", own, local, err)
		}
	}
}

func TestReservedIDsAreUnusedAndDistinct(t *testing.T) {
	network, key := memnet.New(), trust.New()
	servertest.Serve(t, network.Host("meta"), "meta:1", [16]byte{1}, key)
	mc, err := metaclient.New(metaclient.Config{Servers: []string{"meta:1"}, Network: network.Host("client"), Key: key})
	if err != nil {
		t.Fatal(err)
	}
	defer mc.Close()
	view := &meta.MapReply{
		MetaServers: []meta.ServerInfo{{ID: 1}}, ChunkServers: []meta.ServerInfo{{ID: 2}},
		Inactive: []meta.InactiveServer{{ServerRef: meta.ChunkRef(5), State: meta.ServerRemoved}},
	}
	ids := make([]uint32, 4)
	var joining sync.WaitGroup
	for i := range ids {
		joining.Go(func() {
			var err error
			if ids[i], err = reserveID(t.Context(), mc, view); err != nil {
				t.Error(err)
			}
		})
	}
	joining.Wait()
	slices.Sort(ids)
	if !slices.Equal(ids, []uint32{6, 7, 8, 9}) {
		t.Errorf("got the IDs %v", ids)
	}
}

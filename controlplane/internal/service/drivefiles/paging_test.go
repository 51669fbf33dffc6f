package drivefiles

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/identity"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/pathfs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// countingNetwork counts the bytes that its connections receive.
type countingNetwork struct {
	rpc.Network
	received atomic.Int64
}

type countingConn struct {
	net.Conn
	received *atomic.Int64
}

func (n *countingNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return countingConn{conn, &n.received}, nil
}

func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received.Add(int64(n))
	return n, err
}

func TestPageCostsWhatItReturns(t *testing.T) {
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	network, key, servers, quiet := memnet.New(), trust.New(), []string{"meta:1"}, slog.New(slog.DiscardHandler)
	servertest.Serve(t, network.Host("meta"), "meta:1", [16]byte{1}, key)
	admin, err := metaclient.New(metaclient.Config{Servers: servers, Network: network.Host("admin"), Key: key})
	ok(err)
	defer admin.Close()
	var drive meta.DriveInfo
	ok(admin.Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: "d"}, &drive))

	const files, prefix = 5000, "a-name-of-more-than-fifty-bytes-in-a-large-directory"
	writer, err := fuseclient.Open(t.Context(), fuseclient.Config{Servers: servers, Network: network.Host("writer"), Key: key, Drive: "d", Log: quiet})
	ok(err)
	scope, want := pathfs.NewScope(writer, meta.Cred{}), []string{"z", "z.d"}
	for i := range files {
		want = append(want, fmt.Sprintf("%s-%04d", prefix, i))
	}
	for i, name := range want {
		_, err := scope.Make(t.Context(), meta.Make{Parent: meta.RootIno, Name: name, Mode: []uint32{meta.ModeDir, meta.ModeRegular}[min(i/2, 1)] | 0o755})
		ok(err)
	}
	scope.Release()
	ok(writer.Close(t.Context()))

	counted := &countingNetwork{Network: network.Host("api")}
	link, err := fuseclient.NewLink(fuseclient.LinkConfig{Servers: servers, Network: counted, Key: key, Log: quiet})
	ok(err)
	defer link.Close()
	client := apitest.New(t, apitest.As{Kind: identity.User, Workspace: "default", Role: identity.RoleMember}, &Service{
		Link: link,
		Access: func(context.Context, identity.Principal, string) (Access, error) {
			return Access{Drive: drive, Path: "/", Mode: meta.ReadOnly}, nil
		},
		Token: func(identity.Principal, meta.DriveInfo, meta.MountMode) (string, error) { return "", nil },
	})
	var got []string
	var page Listing
	for range 3 {
		before := counted.received.Load()
		reply := client.Do("GET", "/v0/drives/d/files?limit=100&cursor="+page.NextCursor, nil)
		page = Listing{}
		ok(json.Unmarshal(reply.Body, &page))
		for _, e := range page.Entries {
			got = append(got, e.Name)
		}
		if n := counted.received.Load() - before; page.Total != len(want) || n > int64(files*len(prefix)/2) {
			t.Fatalf("after receiving %d bytes: %s", n, reply.Body)
		}
	}
	if !slices.Equal(got, want[:300]) {
		t.Errorf("the pages have %q", got)
	}
}

package server_test

import (
	"bufio"
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/chunkserver/engine"
	"agentdrive/chunkserver/server"
	"agentdrive/chunkserver/servertest"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
)

// serve puts a store on the network and returns its address.
func serve(t *testing.T, network rpc.Network, addr string, store chunk.Store) string {
	t.Helper()
	return servertest.Serve(t, network, addr, store, server.Config{Cluster: chunktest.Cluster, Key: chunktest.Key, Dial: network.Dial})
}

func dial(t *testing.T, network rpc.Network, addr string) *chunkclient.Client {
	t.Helper()
	c, err := chunkclient.Dial(chunkclient.Config{Addr: addr, Dial: network.Dial})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

func TestConformance(t *testing.T) {
	t.Run("memory", func(t *testing.T) {
		chunktest.Run(t, func(t *testing.T) chunk.Store {
			n := memnet.New()
			addr := serve(t, n.Host("c1"), "c1:0", memstore.New(chunktest.Cluster))
			return dial(t, n.Host("m1"), addr)
		})
	})
	t.Run("tcp and disk", func(t *testing.T) {
		chunktest.Run(t, func(t *testing.T) chunk.Store {
			s, err := engine.Open(engine.Config{FS: disk.OS{}, Dir: t.TempDir(), Cluster: chunktest.Cluster, Server: 1, SegmentBytes: 8 << 20, Reserve: -1})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				if err := s.Close(); err != nil {
					t.Error(err)
				}
			})
			return dial(t, rpc.TCP{}, serve(t, rpc.TCP{}, "127.0.0.1:0", s))
		})
	})
}

// The server checks by itself, not by grace of its client or store.
func TestHostileRequests(t *testing.T) {
	n := memnet.New()
	addr := serve(t, n.Host("c1"), "c1:0", blindStore{memstore.New(chunktest.Cluster)})
	cc, err := rpc.NewClient(n.Host("m1"), addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cc.Close() })
	// call sends a header by gRPC, or on a data connection if method is a kind.
	call := func(method any, header, payload []byte) error {
		kind, ok := method.(chunkrpc.Kind)
		if !ok {
			_, err := rpc.CallUnary(t.Context(), cc, rpc.ErrorCodec{}, rpc.Method{Service: chunkrpc.Service, Name: method.(string)}, header)
			return rpcerr.FromStatus("test", addr, err)
		}
		conn, err := n.Host("m1").Dial(t.Context(), addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if err := chunkrpc.WriteFrame(conn, rpc.DataStart, kind, header, payload); err != nil {
			return err // the server has seen enough
		}
		said, answer, _, err := chunkrpc.ReadFrame(bufio.NewReader(conn))
		if err != nil || said != chunkrpc.Failed {
			return err
		}
		var r rpcerr.Record
		if err := chunkrpc.Decode(answer, &r); err != nil {
			t.Fatal(err)
		}
		return r.Err()
	}
	g, none := chunktest.Grant(), chunk.Grant{}
	b := chunktest.Block(1, 1000)
	many := make([]chunk.BlockID, chunk.MaxPerCall+1)
	for _, tc := range []struct {
		name   string
		method any
		header []byte
		data   []byte
		want   errs.Kind
	}{
		{"no header", chunkrpc.Put, nil, nil, errs.Corrupt},
		{"newer header", chunkrpc.Put, []byte{9}, nil, errs.Version},
		{"put without grant", chunkrpc.Put, chunkrpc.Encode(&chunkrpc.PutRequest{Grant: none, ID: b.ID, Sums: b.Sums}), b.Data, errs.Refused},
		{"put of other data", chunkrpc.Put, chunkrpc.Encode(&chunkrpc.PutRequest{Grant: g, ID: b.ID, Sums: b.Sums}), b.Data[1:], errs.Corrupt},
		{"put without sums", chunkrpc.Put, chunkrpc.Encode(&chunkrpc.PutRequest{Grant: g, ID: b.ID}), b.Data, errs.Invalid},
		{"put of nothing", chunkrpc.Put, chunkrpc.Encode(&chunkrpc.PutRequest{Grant: g, ID: b.ID}), nil, errs.Invalid},
		{"get too long", chunkrpc.Get, chunkrpc.Encode(&chunkrpc.GetRequest{Grant: g, ID: b.ID, Length: 1<<32 - 1}), nil, errs.Invalid},
		{"get without grant", chunkrpc.Get, chunkrpc.Encode(&chunkrpc.GetRequest{Grant: none, ID: b.ID, Length: 1}), nil, errs.Refused},
		{"fetch without grant", chunkrpc.Fetch, chunkrpc.Encode(&chunkrpc.FetchRequest{Grant: none, ID: b.ID}), nil, errs.Refused},
		{"has too many", chunkrpc.Has, chunkrpc.Encode(&chunkrpc.HasRequest{Grant: g, IDs: many}), nil, errs.Invalid},
		{"delete too many", chunkrpc.Delete, chunkrpc.Encode(&chunkrpc.DeleteRequest{Grant: g, IDs: many}), nil, errs.Invalid},
		{"delete without grant", chunkrpc.Delete, chunkrpc.Encode(&chunkrpc.DeleteRequest{Grant: none}), nil, errs.Refused},
		{"list too many", chunkrpc.List, chunkrpc.Encode(&chunkrpc.ListRequest{Grant: g, Limit: 1 << 62}), nil, errs.Invalid},
		{"list backwards", chunkrpc.List, chunkrpc.Encode(&chunkrpc.ListRequest{Grant: g, Limit: -1 << 62}), nil, errs.Invalid},
		{"pull too many", chunkrpc.Pull, chunkrpc.Encode(&chunkrpc.PullRequest{Grant: g, From: "c1:1", IDs: many}), nil, errs.Invalid},
		{"pull without grant", chunkrpc.Pull, chunkrpc.Encode(&chunkrpc.PullRequest{Grant: none, From: "c1:1"}), nil, errs.Refused},
		{"pull from nowhere", chunkrpc.Pull, chunkrpc.Encode(&chunkrpc.PullRequest{Grant: g, From: "rubbish"}), nil, errs.Usage},
		{"unknown call", "Format", nil, nil, errs.Unsupported},
	} {
		if err := call(tc.method, tc.header, tc.data); !errs.Is(err, tc.want) {
			t.Errorf("%s: %v (kind %v), want kind %v", tc.name, err, errs.KindOf(err), tc.want)
		}
	}
	// What is no request ends the connection.
	if err := call(chunkrpc.Put, nil, make([]byte, chunk.MaxBlock+1)); err == nil {
		t.Error("more than a block was taken")
	}
	if err := call(chunkrpc.Done, nil, nil); err == nil {
		t.Error("a reply was taken for a request")
	}
}

// blindStore takes everything, but for what is put: stores check that themselves.
type blindStore struct{ chunk.Store }

func (blindStore) Read(context.Context, chunk.Grant, chunk.BlockID, uint32, []byte) error { return nil }
func (blindStore) Has(context.Context, chunk.Grant, []chunk.BlockID) ([]bool, error)      { return nil, nil }
func (blindStore) Delete(context.Context, chunk.Grant, []chunk.BlockID) error             { return nil }

// A server fetches what it lacks, replaces what is damaged, and answers for
// each block.
func TestPull(t *testing.T) {
	n := memnet.New()
	src, dst := memstore.New(chunktest.Cluster), memstore.New(chunktest.Cluster)
	from := serve(t, n.Host("c1"), "c1:0", src)
	to := dial(t, n.Host("m1"), serve(t, n.Host("c2"), "c2:0", dst))
	var ids []chunk.BlockID
	for i := range uint64(10) {
		b := chunktest.Block(i, int(i+1)*30000)
		chunktest.MustPut(t, src, b)
		ids = append(ids, b.ID)
	}
	chunktest.MustPut(t, dst, chunktest.Block(0, 30000)) // has it
	chunktest.MustPut(t, dst, chunktest.Block(1, 60000)) // has it, damaged
	dst.Rot(ids[1], 40000)
	fake := chunktest.Block(97, 4*30000) // of another session, under an id that it has seen
	fake.ID = ids[3]
	chunktest.MustPut(t, dst, fake)
	src.Rot(ids[2], 5) // the source is damaged
	unknown := chunk.BlockID{1}
	fake.ID = unknown // the source cannot say that it is the right one
	chunktest.MustPut(t, dst, fake)
	results, err := to.Pull(t.Context(), chunktest.Grant(), from, append(ids, unknown))
	if err != nil || len(results) != 11 {
		t.Fatalf("%d results, %v", len(results), err)
	}
	for i, r := range results {
		switch {
		case i == 2:
			chunktest.WantKind(t, r.Err, errs.Corrupt)
		case i == 10:
			chunktest.WantKind(t, r.Err, errs.NotExist)
		case r.Err != nil:
			t.Errorf("block %d: %v", i, r.Err)
		default:
			chunktest.WantBlock(t, dst, chunktest.Block(uint64(i), (i+1)*30000))
		}
	}
	infos, err := dst.List(t.Context(), chunktest.Grant(), &chunk.Owner{Group: 1, Drive: 2, Session: 2, Epoch: 1}, chunk.BlockID{}, 100)
	if err != nil || len(infos) != 2 { // blocks 5 and 8; 2 was damaged
		t.Errorf("owners did not come along: %v, %v", infos, err)
	}
	results, err = to.Pull(t.Context(), chunktest.Grant(), "c9:1", []chunk.BlockID{unknown})
	if err != nil || !errs.Is(results[0].Err, errs.Unavailable) {
		t.Errorf("a source that is away: %v, %v", results, err)
	}
}

// What the network changed is noticed on arrival.
func TestDamagedReply(t *testing.T) {
	n := memnet.New()
	lis, err := n.Host("c1").Listen("c1:0")
	if err != nil {
		t.Fatal(err)
	}
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: n.Host("c1"), Cluster: chunktest.Cluster, Log: slog.New(slog.DiscardHandler)}, lis)
	if err != nil {
		t.Fatal(err)
	}
	gs := grpc.NewServer(rpc.ServerOptions()...)
	reply := func(header wire.Message) rpc.UnaryHandler {
		return func(context.Context, []byte) ([]byte, error) { return chunkrpc.Encode(header), nil }
	}
	rpc.RegisterUnary(gs, rpc.ErrorCodec{}, chunkrpc.Service, map[string]rpc.UnaryHandler{
		chunkrpc.Has: reply(&chunkrpc.HasReply{}), chunkrpc.Pull: reply(&chunkrpc.PullReply{}),
	})
	ended := make(chan error, 3)
	go func() { ended <- rpc.Serve(gs, mux.GRPC()) }()
	go func() { ended <- mux.Serve() }()
	go func() { ended <- answerWrongly(mux.Data()) }()
	t.Cleanup(func() {
		gs.Stop()
		if err := errors.Join(mux.Close(), <-ended, <-ended, <-ended); err != nil {
			t.Error(err)
		}
	})
	c, g, id := dial(t, n.Host("m1"), lis.Addr().String()), chunktest.Grant(), chunk.BlockID{1}
	_, err = chunk.Get(t.Context(), c, g, id, 0, 4)
	chunktest.WantKind(t, err, errs.Corrupt)
	_, err = chunk.Get(t.Context(), c, g, id, 0, 5)
	chunktest.WantKind(t, err, errs.Corrupt)
	_, err = c.Fetch(t.Context(), g, id)
	chunktest.WantKind(t, err, errs.Corrupt)
	_, err = c.Has(t.Context(), g, []chunk.BlockID{id})
	chunktest.WantKind(t, err, errs.Corrupt)
	_, err = c.Pull(t.Context(), g, "c2:1", []chunk.BlockID{id})
	chunktest.WantKind(t, err, errs.Corrupt)
}

// answerWrongly answers each request on data connections with four bytes that
// fail their checksum.
func answerWrongly(lis net.Listener) error {
	for {
		conn, err := lis.Accept()
		if err != nil {
			return nil // closed
		}
		go func() {
			defer conn.Close()
			in := bufio.NewReader(conn)
			for {
				kind, _, _, err := chunkrpc.ReadFrame(in)
				if err != nil {
					return
				}
				header := chunkrpc.Encode(&chunkrpc.GetReply{Sum: 1})
				if kind == chunkrpc.Fetch {
					header = chunkrpc.Encode(&chunkrpc.FetchReply{Sums: []uint32{1}})
				}
				if chunkrpc.WriteFrame(conn, "", chunkrpc.Done, header, []byte("data")) != nil {
					return
				}
			}
		}()
	}
}

// A connection that the server closed meanwhile costs the caller nothing.
func TestIdleConnectionClosed(t *testing.T) {
	n := memnet.New()
	way := closer{Network: n.Host("m1")}
	c := dial(t, &way, serve(t, n.Host("c1"), "c1:0", memstore.New(chunktest.Cluster)))
	b := chunktest.Block(1, 1000)
	chunktest.MustPut(t, c, b)
	for range 3 {
		way.closeAll()
		chunktest.WantBlock(t, c, b)
	}
}

// closer is a network whose connections can be closed behind their users' backs.
type closer struct {
	rpc.Network
	mu    sync.Mutex // guards conns
	conns []net.Conn
}

func (c *closer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := c.Network.Dial(ctx, addr)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.conns = append(c.conns, conn)
	return conn, err
}

func (c *closer) closeAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		conn.Close()
	}
	c.conns = nil
}

// A refused connection is Unavailable at once and names the peer; so is a
// closed client.
func TestUnavailable(t *testing.T) {
	n := memnet.New()
	c := dial(t, n.Host("m1"), "c9:1")
	_, err := c.Status(t.Context())
	chunktest.WantKind(t, err, errs.Unavailable)
	if err == nil || !strings.Contains(err.Error(), "c9:1") || errs.HintOf(err) == "" {
		t.Errorf("%v (hint %q)", err, errs.HintOf(err))
	}
	c = dial(t, n.Host("m1"), serve(t, n.Host("c1"), "c1:0", memstore.New(chunktest.Cluster)))
	if _, err := c.Status(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	_, err = c.Status(t.Context())
	chunktest.WantKind(t, err, errs.Unavailable)
}

// A peer that accepts and says nothing costs each caller its own context only.
func TestHungPeer(t *testing.T) {
	lis, err := rpc.TCP{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	accepted := make(chan net.Conn, 16)
	go func() {
		for {
			c, err := lis.Accept()
			if err != nil {
				close(accepted)
				return
			}
			accepted <- c
		}
	}()
	t.Cleanup(func() {
		_ = lis.Close()
		for c := range accepted {
			_ = c.Close()
		}
	})
	hung := dial(t, rpc.TCP{}, lis.Addr().String())
	good := dial(t, rpc.TCP{}, serve(t, rpc.TCP{}, "127.0.0.1:0", memstore.New(chunktest.Cluster)))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- hung.Put(ctx, chunktest.Grant(), chunktest.Block(1, chunk.MaxBlock)) }()
	b := chunktest.Block(2, chunk.MaxBlock)
	chunktest.MustPut(t, good, b)
	chunktest.WantBlock(t, good, b)
	select {
	case err := <-done:
		t.Fatalf("the hung put ended by itself: %v", err)
	default:
	}
	cancel()
	chunktest.WantKind(t, <-done, errs.Canceled)
}

func TestConfigInvalid(t *testing.T) {
	m := memstore.New(chunktest.Cluster)
	for name, cfg := range map[string]server.Config{
		"no cluster": {}, "little memory": {
			Cluster: chunktest.Cluster, Key: chunktest.Key, PullBytes: 1,
		}, "no key": {Cluster: chunktest.Cluster},
	} {
		if _, err := server.New(m, cfg); !errs.Is(err, errs.Invalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := chunkclient.Dial(chunkclient.Config{Addr: "c1:1"}); !errs.Is(err, errs.Invalid) {
		t.Errorf("no dialer: %v", err)
	}
	if _, err := chunkclient.Dial(chunkclient.Config{Addr: "nonsense", Dial: rpc.TCP{}.Dial}); !errs.Is(err, errs.Usage) {
		t.Errorf("bad address: %v", err)
	}
}

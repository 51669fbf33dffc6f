package blockrelay

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/server"
	"agentdrive/chunkserver/servertest"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/internal/wire"
	"agentdrive/replication/blockio"
)

var (
	testCluster = [16]byte{1}
	testOwner   = chunk.Owner{Group: 1, Drive: 2, Session: 3, Epoch: 1}
	allMembers  = []chunk.ServerID{1, 2, 3}
)

// world has three members and two relays, in virtual time. The client's link has 80 ms of delay.
type world struct {
	*testing.T
	net     *memnet.Net
	key     *trust.Key
	client  *Client
	relays  []string
	servers []*Server

	onLink, lateCopies, waits atomic.Int64
	relay                     atomic.Pointer[string] // the host that was dialled last
}

type countedConn struct {
	net.Conn
	total *atomic.Int64
}

func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.total.Add(int64(n))
	return n, err
}

func (c countedConn) Write(p []byte) (int, error) {
	c.total.Add(int64(len(p)))
	return c.Conn.Write(p)
}

func play(t *testing.T, bytesPerSecond int64, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, net: memnet.New(), key: trust.New()}
		addresses := map[chunk.ServerID]string{}
		for _, id := range allMembers {
			host := fmt.Sprint("member", id)
			addresses[id] = servertest.Serve(t, w.net.Host(host), host+":1", memstore.New(testCluster), server.Config{Cluster: testCluster, Key: w.key})
		}
		for _, host := range []string{"relay1", "relay2"} {
			w.startRelay(host, addresses)
			for _, way := range [][2]string{{host, "client"}, {"client", host}} {
				w.net.SetDelay(way[0], way[1], 40*time.Millisecond)
				w.net.SetBandwidth(way[0], way[1], bytesPerSecond)
			}
		}
		var err error
		w.client, err = NewClient(ClientConfig{Dial: w.dial, Servers: func() ([]string, uint64) { return w.relays, 1 }, Reports: blockio.Reports{
			OnLate:    func(blockio.Late) { w.lateCopies.Add(1) },
			OnWaiting: func(blockio.Waiting) { w.waits.Add(1) },
		}})
		w.check(err)
		defer w.client.Close()
		test(w)
	})
}

func (w *world) check(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) startRelay(host string, addresses map[chunk.ServerID]string) {
	network, log := w.net.Host(host), slog.New(slog.DiscardHandler)
	l, err := network.Listen(host + ":1")
	w.check(err)
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: network, Cluster: testCluster, Log: log}, l)
	w.check(err)
	s := NewServer(ServerConfig{Key: w.key, Dial: network.Dial, Log: log,
		Addresses: func(context.Context, uint64) (map[chunk.ServerID]string, uint64) { return addresses, 1 }})
	go mux.Serve()
	go s.Serve(mux.Relay())
	w.Cleanup(func() {
		s.Close()
		mux.Close()
	})
	w.relays, w.servers = append(w.relays, host+":1"), append(w.servers, s)
}

func (w *world) dial(ctx context.Context, address string) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(address)
	w.relay.Store(&host)
	conn, err := w.net.Host("client").Dial(ctx, address)
	return countedConn{conn, &w.onLink}, err
}

func (w *world) grant(rights uint8) chunk.Grant {
	g := chunk.Grant{Cluster: testCluster, Owner: testOwner, Rights: rights, Expires: time.Now().Add(time.Minute).Unix()}
	g.Sign(w.key)
	return g
}

func (w *world) put(size int, rights uint8) (chunk.Block, blockio.Ack, error) {
	b := chunk.Block{Owner: testOwner, Data: make([]byte, size)}
	rand.Read(b.ID[8:])
	rand.Read(b.Data)
	b.Sums = chunk.Sums(b.Data)
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	grants := func(context.Context) (chunk.Grant, error) { return w.grant(rights), nil }
	ack, err := w.client.Put(ctx, grants, blockio.Placement{Members: allMembers, Quorum: 2}, b)
	return b, ack, err
}

// roundTrip writes and reads a block.
func (w *world) roundTrip(size int) blockio.Ack {
	b, ack, err := w.put(size, chunk.RightWrite)
	got := make([]byte, size)
	if err == nil {
		err = w.client.Choose(false, false)(w.Context(), w.grant(chunk.RightRead), ack.Acked, b.ID, 0, got)
	}
	if err != nil || len(ack.Acked) < 2 || !bytes.Equal(got, b.Data) {
		w.Errorf("%+v, %v; the data is right: %t", ack, err, bytes.Equal(got, b.Data))
	}
	return ack
}

func (w *world) wantOnLink(payload int64) {
	w.Helper()
	if n := w.onLink.Load(); n > payload*105/100 {
		w.Errorf("%d bytes crossed the link for %d", n, payload)
	}
}

// Each block takes longer than blockio's limit for a send, and than its grant lasts.
func TestEachByteCrossesASlowLinkOnce(t *testing.T) {
	play(t, 30_000, func(w *world) {
		const blocks, size = 3, 2 << 20
		var pending atomic.Int64
		var all sync.WaitGroup
		for range blocks {
			all.Go(func() { pending.Add(int64(len(w.roundTrip(size).Pending))) })
		}
		time.Sleep(20 * time.Second)
		start := time.Now()
		pending.Add(int64(len(w.roundTrip(100).Pending)))
		if took := time.Since(start); took > 20*time.Second {
			w.Errorf("a small block waited %v beside large ones", took)
		}
		all.Wait()
		w.wantOnLink(2 * blocks * size)
		if w.waits.Load() != 0 || w.lateCopies.Load() != pending.Load() {
			w.Errorf("%d warnings, and %d reports of %d late copies", w.waits.Load(), w.lateCopies.Load(), pending.Load())
		}
	})
}

func TestWriteWaitsForItsQuorumBehindTheLink(t *testing.T) {
	play(t, 1e6, func(w *world) {
		const outage = 20 * time.Second
		setDown := func(down bool) {
			w.net.RefuseDials("member1", down)
			w.net.RefuseDials("member2", down)
		}
		setDown(true)
		start := time.Now()
		time.AfterFunc(outage, func() { setDown(false) })
		w.roundTrip(1 << 20)
		if time.Since(start) < outage || w.waits.Load() == 0 {
			w.Errorf("returned after %v, with %d warnings", time.Since(start), w.waits.Load())
		}
		w.wantOnLink(2 << 20)
	})
}

func TestClientLeavesABadRelay(t *testing.T) {
	for name, c := range map[string]struct {
		cutOff []string
		within time.Duration
	}{
		"silent":          {[]string{"client"}, 15 * time.Second},
		"without members": {[]string{"member1", "member2"}, 2 * minTenure},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, 1e6, func(w *world) {
				w.roundTrip(100)
				w.net.Isolate(*w.relay.Load(), c.cutOff...)
				start := time.Now()
				w.roundTrip(1 << 20)
				if time.Since(start) > c.within {
					w.Errorf("it took %v", time.Since(start))
				}
			})
		})
	}
}

// The writes have an expired grant, and never send another.
func TestWritesHoldBoundedMemoryForABoundedTime(t *testing.T) {
	play(t, 1e9, func(w *world) {
		data := make([]byte, chunk.MaxBlock)
		req := request{isWrite: true, members: allMembers, copies: 2, owner: testOwner, id: chunk.BlockID{15: 1}, sums: chunk.Sums(data), grant: w.grant(chunk.RightWrite)}
		time.Sleep(time.Hour)
		ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
		defer cancel()
		var held []rpc.FrameStream
		for range writeMemory/chunk.MaxBlock + 2 {
			s, err := w.client.begin(ctx, &req)
			w.check(err)
			_ = w.client.queue.send(s, data) // a refusal ends the stream
			var r reply
			w.check(receive(s, &r))
			if r.kind == replyNeedGrant {
				held = append(held, s)
			} else if !errs.Is(r.failure(), errs.Unavailable) {
				w.Errorf("the client will not repeat a write after %v", r.failure())
			}
		}
		if len(held)*chunk.MaxBlock != writeMemory {
			w.Errorf("the relay holds %d blocks", len(held))
		}
		start := time.Now()
		for _, s := range held {
			if _, err := s.Recv(); err == nil || time.Since(start) > 2*messageTime {
				w.Fatalf("after %v: %v", time.Since(start), err)
			}
		}
		w.roundTrip(1 << 20)

		// The end of the connection ends such a write too.
		s, err := w.client.begin(w.Context(), &req)
		w.check(err)
		w.check(w.client.queue.send(s, data))
		w.check(receive(s, new(reply)))
		w.client.dialer.current.Load().Close()
		time.Sleep(time.Second)
		for _, server := range w.servers {
			if !server.budget.TryAcquire(serverMemory) {
				w.Error("a relay holds memory for a closed connection")
			}
		}
	})
}

func TestRelayAddsNoRights(t *testing.T) {
	play(t, 1e6, func(w *world) {
		if _, _, err := w.put(100, chunk.RightRead); !errs.Is(err, errs.Refused) {
			w.Errorf("a write with a grant for reading: %v", err)
		}
		b, _, err := w.put(100, chunk.RightWrite)
		w.check(err)
		other := w.grant(chunk.RightRead)
		other.Owner.Drive++
		other.Sign(w.key)
		if err := w.client.Choose(false, false)(w.Context(), other, allMembers, b.ID, 0, b.Data); err == nil {
			w.Error("another drive has read the block")
		}
		w.key = trust.New()
		if _, _, err := w.put(1<<20, chunk.RightWrite); !errs.Is(err, errs.Refused) {
			w.Errorf("a write with a foreign grant: %v", err)
		}
	})
}

func TestListsOfMembersAreBounded(t *testing.T) {
	play(t, 1<<20, func(w *world) {
		b, _, err := w.put(1, chunk.RightWrite)
		w.check(err)
		readWith := func(extra ...chunk.ServerID) error {
			return w.client.Choose(false, false)(w.Context(), w.grant(chunk.RightRead), append(extra, allMembers...), b.ID, 0, make([]byte, 1))
		}
		if readWith(make([]chunk.ServerID, maxStrangers+1)...) == nil {
			w.Error("a long list was accepted")
		}
		var strangers []chunk.ServerID
		for id := range chunk.ServerID(maxStrangers) {
			strangers = append(strangers, 100+id)
		}
		w.check(readWith(strangers...))
		if readWith(99) == nil {
			w.Error("one more unknown member was accepted")
		}
		w.check(readWith())
	})
}

func TestDeletedBlockKeepsItsError(t *testing.T) {
	play(t, 1e6, func(w *world) {
		err := w.client.Choose(false, true)(w.Context(), w.grant(chunk.RightRead), allMembers, chunk.BlockID{15: 1}, 0, make([]byte, 1))
		if !errors.Is(err, blockio.ErrLikelyDeleted) {
			w.Error(err)
		}
	})
}

func TestOlderServersAreNoticed(t *testing.T) {
	play(t, 1e6, func(w *world) {
		l, err := w.net.Host("old").Listen("old:1")
		w.check(err)
		defer l.Close()
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				_, _ = io.ReadFull(conn, make([]byte, len(rpc.RelayStart)))
				conn.Close()
			}
		}()
		w.relays = []string{"old:1"}
		if _, _, err := w.put(100, chunk.RightWrite); !errors.Is(err, ErrUnsupported) || w.client.Supported() {
			w.Error(err)
		}
	})
}

func FuzzMessages(f *testing.F) {
	f.Add(wire.Marshal(nil, version, &request{isWrite: true, members: allMembers, sums: []uint32{1}}))
	f.Add(wire.Marshal(nil, version, &reply{acked: allMembers}))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, m := range []wire.Message{new(request), new(reply)} {
			if wire.Unmarshal(b, version, m) != nil {
				continue
			}
			if err := wire.Unmarshal(wire.Marshal(nil, version, m), version, m); err != nil {
				t.Fatal(err)
			}
		}
	})
}

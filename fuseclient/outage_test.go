package fuseclient_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/core"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/meta"
)

// jumpClock is the real clock plus an offset that a test advances.
type jumpClock struct {
	clock.Real
	offset atomic.Int64
}

func (c *jumpClock) Now() time.Time { return time.Now().Add(time.Duration(c.offset.Load())) }
func (c *jumpClock) Mono() int64    { return c.Real.Mono() + c.offset.Load() }

// faultyStore fails reads and writes with an error that a test sets.
type faultyStore struct {
	chunk.Store
	fault                   atomic.Pointer[errs.Error]
	failedPuts, failedReads atomic.Int64
	storedBytes             atomic.Int64
}

func (s *faultyStore) Put(ctx context.Context, g chunk.Grant, b chunk.Block) error {
	if err := s.fault.Load(); err != nil {
		s.failedPuts.Add(1)
		return err
	}
	err := s.Store.Put(ctx, g, b)
	if err == nil {
		s.storedBytes.Add(int64(len(b.Data)))
	}
	return err
}

func (s *faultyStore) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	if err := s.fault.Load(); err != nil {
		s.failedReads.Add(1)
		return err
	}
	return s.Store.Read(ctx, g, id, off, dst)
}

// addChunkServer starts and registers a chunk server that checks grants against now.
func (c *testCluster) addChunkServer(now func() time.Time) *faultyStore {
	c.t.Helper()
	return c.addChunkServerAs(1, now, func(ln net.Listener) net.Listener { return ln })
}

func (c *testCluster) addChunkServerAs(id chunk.ServerID, now func() time.Time, wrapData func(net.Listener) net.Listener) *faultyStore {
	c.t.Helper()
	check := func(err error) {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
	}
	name := fmt.Sprint("c", id)
	store, host := &faultyStore{Store: memstore.New(clusterID)}, c.net.Host(name)
	ln, err := host.Listen(name + ":1")
	check(err)
	mux, err := rpc.NewMux(rpc.MuxConfig{Network: host, Key: testKey, Cluster: clusterID, Log: c.log}, ln)
	check(err)
	srv, err := chunkserver.New(store, chunkserver.Config{
		Cluster: clusterID, Key: testKey, Now: now,
		Residence: func(context.Context, uint32, uint64) ([]uint32, bool, error) { return []uint32{1}, false, nil }, // drives move only from there
	})
	check(err)
	gs := grpc.NewServer(rpc.ServerOptions()...)
	srv.Register(gs)
	go gs.Serve(mux.GRPC())
	go srv.ServeData(wrapData(mux.Data()))
	go mux.Serve()
	c.t.Cleanup(func() {
		gs.Stop()
		srv.Close()
		mux.Close()
	})
	call := &meta.RegisterCall{Cluster: fmt.Sprintf("%x", clusterID), Server: meta.ServerInfo{ID: id, Address: name + ":1", Host: name}}
	check(c.admin().Leader(c.ctx(), 0, meta.CallRegister, call, new(meta.MapReply)))
	return store
}

func waitFor(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !cond(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for ", what)
		}
	}
}

func writeNew(t *testing.T, c *fuseclient.Client, name, data string) meta.Ino {
	t.Helper()
	ino := create(t, c, c.Root().Ino, name).Ino
	do[*meta.AttrResult](t, c, core.WriteFile{Ino: ino, Data: []byte(data)})
	return ino
}

// A day passes during the outage, which outlasts grants, sessions and leases.
// Buffered writes and a read in flight complete afterwards.
func TestOutageOutlastsEveryTTL(t *testing.T) {
	for _, down := range []string{"chunk", "metadata", "all"} {
		t.Run(down, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 1, 1)
			c.createDrive("demo", 0)
			store := c.addChunkServer(c.clock.Now)
			a := c.open("a", "demo", "/")
			data := strings.Repeat("x", 100<<10)
			old := writeNew(t, a, "old", data)
			do[*meta.EmptyResult](t, a, core.Fsync{Ino: old})
			plan := do[*core.FilePlan](t, a, core.ReadFile{Ino: old, Len: uint32(len(data))})

			// Hold one write and one read at the chunk server, with the old grant.
			store.fault.Store(errs.E("test", errs.Unavailable, "down", nil))
			ino := writeNew(t, a, "new", data)
			buf, readDone := make([]byte, len(data)), make(chan error, 1)
			go func() {
				_, err := a.ReadData(nil, plan, buf)
				readDone <- err
			}()
			waitFor(t, "the first attempts", func() bool { return store.failedPuts.Load() > 0 && store.failedReads.Load() > 0 })
			if down != "chunk" {
				c.stop(0)
			}
			c.clock.offset.Add(int64(24 * time.Hour))
			if down == "metadata" {
				store.fault.Store(nil)
			}
			if down != "chunk" {
				c.start(0)
			}
			do[*meta.StatFSResult](t, a, &meta.StatFS{})
			store.fault.Store(nil)

			if err := a.Sync(c.ctx()); err != nil || a.Lost() != nil {
				t.Fatalf("sync: %v, lost: %v", err, a.Lost())
			}
			if err := <-readDone; err != nil || string(buf) != data {
				t.Errorf("the read in flight failed or returned wrong data: %v", err)
			}
			if got := read(t, c.open("b", "demo", "/"), ino, 0, 1<<20); got != data {
				t.Errorf("another client reads %d bytes, %d of them right", len(got), strings.Count(got, "x"))
			}
		})
	}
}

// The chunk server finds a grant expired that the client considers valid.
func TestGrantExpiredOnlyAtTheChunkServer(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	var skewedCalls atomic.Int64
	c.addChunkServer(func() time.Time {
		if skewedCalls.Add(-1) >= 0 {
			return time.Now().Add(time.Hour)
		}
		return time.Now()
	})
	a, data := c.open("a", "demo", "/"), strings.Repeat("x", 50<<10)
	skewedCalls.Store(2)
	ino := writeNew(t, a, "f", data)
	do[*meta.EmptyResult](t, a, core.Fsync{Ino: ino})
	skewedCalls.Store(2)
	if read(t, a, ino, 0, 1<<20) != data || skewedCalls.Load() >= 0 {
		t.Error("the data was not read back from the chunk server")
	}
}

func TestSizeNeverCoversRefusedData(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.createDrive("demo", 0)
	store := c.addChunkServer(time.Now)
	a, b := c.open("a", "demo", "/"), c.open("b", "demo", "/")
	for refusal, want := range map[errs.Kind]errs.Kind{errs.Refused: errs.IO, errs.NoSpace: errs.NoSpace} {
		ino := writeNew(t, a, fmt.Sprint(refusal), "stored")
		a.OpenFile(ino)
		do[*meta.EmptyResult](t, a, core.Fsync{Ino: ino})
		store.fault.Store(errs.E("test", refusal, "no", nil))
		do[*meta.AttrResult](t, a, core.WriteFile{Ino: ino, Off: 6, Data: make([]byte, 100<<10)})
		for _, op := range []any{core.Fsync{Ino: ino}, core.WriteFile{Ino: ino, Off: 1 << 20, Data: []byte("x")}, core.Fsync{Ino: ino}, core.Flush{Ino: ino}} {
			if _, err := a.Exec(op); !errs.Is(err, want) {
				t.Errorf("%T: %v, want %v", op, err, want)
			}
		}
		a.CloseFile(ino)
		do[*meta.AttrResult](t, a, core.WriteFile{Ino: ino, Append: true, Data: []byte("!")})
		for _, client := range []*fuseclient.Client{a, b} {
			if got := read(t, client, ino, 0, 1<<20); got != "stored!" {
				t.Errorf("the file has %d bytes, want 7", len(got))
			}
		}
	}
	if !errs.Is(a.Lost(), errs.IO) || b.Lost() != nil {
		t.Errorf("Lost: writer %v, reader %v", a.Lost(), b.Lost())
	}
}

package server_test

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/chunkserver/engine"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
)

func serveDisk(t *testing.T) (addr string, b chunk.Block) {
	s, err := engine.Open(engine.Config{FS: disk.OS{}, Dir: t.TempDir(), Cluster: chunktest.Cluster, Server: 1, SegmentBytes: 8 << 20, Reserve: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	b = chunktest.Block(1, 1<<20+100)
	chunktest.MustPut(t, s, b)
	return serve(t, rpc.TCP{}, "127.0.0.1:0", s), b
}

// Each Get of a batch has its own result, and a valid grant does not vouch for the next.
func TestGetsThatArriveTogether(t *testing.T) {
	addr, b := serveDisk(t)
	cases := []struct {
		change func(*chunkrpc.GetRequest)
		want   chunkrpc.Kind
	}{
		{func(r *chunkrpc.GetRequest) { r.Grant = chunk.Grant{} }, chunkrpc.Failed},
		{func(*chunkrpc.GetRequest) {}, chunkrpc.Done},
		{func(r *chunkrpc.GetRequest) { r.Grant.Owner.Session++ }, chunkrpc.Failed},
		{func(r *chunkrpc.GetRequest) { r.Grant.Root++ }, chunkrpc.Failed},
		{func(r *chunkrpc.GetRequest) { r.Grant.Expires = math.MaxInt64 }, chunkrpc.Failed},
		{func(r *chunkrpc.GetRequest) { r.Grant.Rights |= chunk.SlicesOnly }, chunkrpc.Failed},
		{func(r *chunkrpc.GetRequest) { r.Off = 5000 }, chunkrpc.Done},
		{func(r *chunkrpc.GetRequest) { r.ID[0]++ }, chunkrpc.Failed},
		{func(r *chunkrpc.GetRequest) { r.Off = 1 << 20 }, chunkrpc.Failed},
		{func(r *chunkrpc.GetRequest) { r.Off, r.Length = 1<<20, 100 }, chunkrpc.Done},
	}
	out, requests := net.Buffers{[]byte(rpc.DataStart)}, make([]chunkrpc.GetRequest, len(cases))
	for i, c := range cases {
		requests[i] = chunkrpc.GetRequest{Grant: chunktest.Grant(), ID: b.ID, Length: 4096}
		c.change(&requests[i])
		out = chunkrpc.AppendFrame(out, chunkrpc.Get, chunkrpc.Encode(&requests[i]), nil)
	}
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := out.WriteTo(conn); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(conn)
	for i, r := range requests {
		kind, _, n, err := chunkrpc.ReadFrame(in)
		if err != nil || kind != cases[i].want || kind == chunkrpc.Failed && n > 0 {
			t.Fatalf("request %d: a reply of kind %d with %d bytes, %v", i, kind, n, err)
		}
		got := make([]byte, n)
		if _, err := io.ReadFull(in, got); err != nil || kind == chunkrpc.Done && !bytes.Equal(got, b.Data[r.Off:][:r.Length]) {
			t.Errorf("request %d: wrong data, or %v", i, err)
		}
	}
}

// Readers that fail or give up do not disturb the others in their batch.
func TestConcurrentSmallReads(t *testing.T) {
	addr, b := serveDisk(t)
	c := dial(t, rpc.TCP{}, addr)
	var readers sync.WaitGroup
	for seed := range uint64(24) {
		readers.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 0))
			for range 100 {
				id, patience, want := b.ID, time.Hour, errs.Other
				switch seed {
				case 0:
					id, want = chunk.BlockID{9}, errs.NotExist
				case 1:
					patience, want = time.Duration(rng.IntN(1e6)), errs.Timeout
				}
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				off := rng.Uint32N(1<<20 - 8192)
				got, err := chunk.Get(ctx, c, chunktest.Grant(), id, off, 1+rng.Uint32N(8192))
				cancel()
				if err == nil && (id != b.ID || !bytes.HasPrefix(b.Data[off:], got)) || err != nil && (seed > 1 || !errs.Is(err, want)) {
					t.Errorf("reader %d at %d: wrong data, or %v", seed, off, err)
				}
			}
		})
	}
	readers.Wait()
}

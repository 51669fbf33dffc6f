package chunkclient

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/chunkserver/chunkrpc"
)

func TestSilentReadsDelayNoOtherCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int32
		l := newLanes("silent", func(context.Context, string) (net.Conn, error) {
			client, server := net.Pipe()
			sent.Add(1)
			go io.Copy(io.Discard, server)
			return client, nil
		}, 1)
		defer l.close()
		want := func(when string, calls int32) {
			t.Helper()
			synctest.Wait()
			if sent.Load() != calls {
				t.Errorf("%s, %d calls were sent, want %d", when, sent.Load(), calls)
			}
		}
		for i, c := range []call{{kind: chunkrpc.Fetch, cold: true}, {kind: chunkrpc.Fetch}, {kind: chunkrpc.Put}} {
			c.req = &chunkrpc.Empty{}
			go l.do(t.Context(), &c)
			go l.do(t.Context(), &c)
			want("with one slot for each class", int32(i+1))
		}
		time.Sleep(silentRead)
		want("after the first reads have given up their slots", 5)
	})
}

func TestLargeReadsPreferConnectionsInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const handshake = 40 * time.Millisecond
		var dials atomic.Int32
		l := newLanes("far", func(context.Context, string) (net.Conn, error) {
			dials.Add(1)
			time.Sleep(handshake) // a distant server, on the fake clock of synctest
			client, server := net.Pipe()
			go io.Copy(io.Discard, server)
			return client, nil
		}, 32)
		defer l.close()
		for range eagerLargeReads + 1 {
			go l.do(t.Context(), &call{kind: chunkrpc.Get, req: &chunkrpc.Empty{}, dst: make([]byte, largeRead)})
			time.Sleep(2 * handshake) // lets a dial finish before the next read
		}
		early := dials.Load()
		time.Sleep(slowStartDials * handshake) // the last read stops waiting for a free connection
		if late := dials.Load(); early != eagerLargeReads || late != early+1 {
			t.Errorf("%d connections at first, and %d after none became free", early, late)
		}
	})
}

package server

import (
	"bufio"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/internal/rpc/memnet"
)

// A client that announces a block and sends nothing holds its share of the budget until its deadline, and only with a grant.
func TestBlocksShareOneBudget(t *testing.T) {
	const size = 2 * chunkrpc.ShortData
	synctest.Test(t, func(t *testing.T) {
		check := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		host := memnet.New().Host("c1")
		lis, err := host.Listen("c1:0")
		check(err)
		defer lis.Close()
		s, err := New(memstore.New(chunktest.Cluster), Config{Cluster: chunktest.Cluster, Key: chunktest.Key, Dial: host.Dial})
		check(err)
		defer s.Close()
		s.receiving = semaphore.NewWeighted(size)
		go func() { _ = s.ServeData(lis) }()

		announce := func(grant chunk.Grant, b chunk.Block) net.Conn {
			conn, err := host.Dial(t.Context(), lis.Addr().String())
			check(err)
			t.Cleanup(func() { _ = conn.Close() })
			header := chunkrpc.Encode(&chunkrpc.PutRequest{Grant: grant, ID: b.ID, Owner: b.Owner, Sums: b.Sums})
			_, err = conn.Write(chunkrpc.AppendFrame(nil, chunkrpc.Put, header, b.Data)[0])
			check(err)
			synctest.Wait()
			return conn
		}
		put := func(seed uint64, wantWait time.Duration) {
			t.Helper()
			start, b := time.Now(), chunktest.Block(seed, size)
			conn := announce(chunktest.Grant(), b)
			_, err := conn.Write(b.Data)
			check(err)
			kind, _, _, err := chunkrpc.ReadFrame(bufio.NewReader(conn))
			if waited := time.Since(start); err != nil || kind == chunkrpc.Failed || waited != wantWait {
				t.Errorf("block %d: reply %d, %v after %v, want success after %v", seed, kind, err, waited, wantWait)
			}
		}

		announce(chunk.Grant{}, chunktest.Block(1, size))
		put(2, 0)
		announce(chunktest.Grant(), chunktest.Block(3, size))
		time.Sleep(idleTime - time.Second)
		put(4, time.Second)
	})
}

package chunkclient

import (
	"bufio"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/internal/rpc"
)

const stuckOffset = 7

// answerInOrder is a server of an earlier release, which never answers a read at stuckOffset.
func answerInOrder(conn net.Conn, exchanges *atomic.Int32) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	in.Discard(len(rpc.DataStart))
	requests := make(chan chunkrpc.GetRequest, maxBatch)
	defer close(requests)
	go func() {
		for r := range requests {
			exchanges.Add(1)
			time.Sleep(maxGather / 4) // the round trip, on the fake clock of synctest
			for left := len(requests); ; r, left = <-requests, left-1 {
				if r.Off == stuckOffset {
					return
				}
				chunkrpc.WriteFrame(conn, "", chunkrpc.Done, chunkrpc.Encode(&chunkrpc.GetReply{Sum: r.Off}), []byte{byte(r.Off)})
				if left == 0 {
					break
				}
			}
		}
	}()
	for {
		var r chunkrpc.GetRequest
		if _, head, _, err := chunkrpc.ReadFrame(in); err != nil || chunkrpc.Decode(head, &r) != nil {
			return
		}
		requests <- r
	}
}

func TestSmallReadsShareExchanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var exchanges, answered atomic.Int32
		l := newLanes("server", func(context.Context, string) (net.Conn, error) {
			client, server := net.Pipe()
			go answerInOrder(server, &exchanges)
			return client, nil
		}, 32)
		defer l.close()
		read := func(first, readers uint32, rounds int) (reads, batches int32) {
			for off := first; off < first+readers; off++ {
				go func() {
					for range rounds {
						var reply chunkrpc.GetReply
						c := &call{kind: chunkrpc.Get, req: &chunkrpc.GetRequest{Off: off}, reply: &reply, dst: make([]byte, 1)}
						if l.doInBatch(t.Context(), chunk.Owner{}, c, &reply) == nil && reply.Sum == off && c.dst[0] == byte(off) {
							answered.Add(1)
						}
					}
				}()
				synctest.Wait()
			}
			time.Sleep(2 * silentRead) // advances the fake clock past the timeout of a stuck read
			return answered.Swap(0), exchanges.Swap(0)
		}
		if reads, batches := read(100, fewReads, 50); reads != 200 || batches != 200 {
			t.Errorf("few readers got %d of 200 answers in %d exchanges, want one each", reads, batches)
		}
		if reads, batches := read(100, 16, 50); reads != 800 || batches > 800/3 {
			t.Errorf("16 readers got %d of 800 answers in %d exchanges", reads, batches)
		}
		if reads, _ := read(0, 16, 1); reads != 15 {
			t.Errorf("%d of 15 reads got past one that is stuck", reads)
		}
	})
}

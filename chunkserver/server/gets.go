package server

import (
	"bufio"
	"context"
	"net"
	"sync"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkrpc"
	"agentdrive/chunkserver/internal/dataconn"
	"agentdrive/chunkserver/internal/ranges"
)

// A connection's Gets are answered together up to these limits.
const (
	maxGets      = 32
	maxGetsBytes = 1 << 20
)

// answerGets answers a Get, and those that have arrived behind it, with one write. It returns the size of the largest.
func (s *Server) answerGets(conn *dataconn.Conn, head []byte) (largest int, err error) {
	var gets []*get
	var checked chunk.Grant
	for total := 0; ; {
		g := s.admitGet(s.ctx, head, &checked)
		gets, total, largest = append(gets, g), total+len(g.Dst), max(largest, len(g.Dst))
		if len(gets) == maxGets || total >= maxGetsBytes || !nextIsGet(conn.In) {
			break
		}
		if _, head, _, err = chunkrpc.ReadFrame(conn.In); err != nil {
			return 0, err
		}
	}
	s.readGets(s.ctx, gets)
	out := make(net.Buffers, 0, 2*len(gets))
	for _, g := range gets {
		if g.err == nil {
			s.cfg.Transferred(g.reader.Drive, "read", len(g.Dst))
		}
		out = appendReply(out, &chunkrpc.GetReply{Sum: g.Sum}, g.Dst, g.publicError())
	}
	err = send(conn, out)
	for _, g := range gets {
		g.memory.free()
	}
	return largest, err
}

// nextIsGet does not wait.
func nextIsGet(in *bufio.Reader) bool {
	next, _ := in.Peek(min(in.Buffered(), 1))
	return len(next) > 0 && chunkrpc.Kind(next[0]) == chunkrpc.Get
}

// readGets gives the local reads of one session to the store together, and does the remaining reads side by side.
func (s *Server) readGets(ctx context.Context, gets []*get) {
	local, size := make([]*ranges.Read, 0, len(gets)), 0
	for _, g := range gets {
		if g.found != nil && g.reader == gets[0].reader {
			local, size = append(local, &g.Read), size+len(g.Dst)
		}
	}
	if store, ok := s.store.(ranges.Reader); ok && len(local) > 0 {
		_ = s.tenants.inOrder(gets[0].reader, size, func() error {
			store.ReadRanges(local)
			return nil
		})
	}
	var others sync.WaitGroup
	for i, g := range gets {
		switch {
		case g.Done || g.Dst == nil:
		case i == len(gets)-1:
			s.readAlone(ctx, g)
		default:
			others.Go(func() { s.readAlone(ctx, g) })
		}
	}
	others.Wait()
}

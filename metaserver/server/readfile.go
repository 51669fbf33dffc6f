package server

import (
	"cmp"
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/blockio"
)

// readFile serves the content for a line diff. A session could not read a fork's merge base.
func (s *Server) readFile(ctx context.Context, q *meta.ReadFileCall) (*meta.ReadFileReply, error) {
	var file *meta.MapResult
	err := s.leading(ctx, q.Group, func(_ *host, v kv.View) (err error) {
		file, err = state.SmallFile(v, q)
		return err
	})
	if err != nil {
		return nil, err
	}
	h, err := s.host(q.Group)
	if err != nil {
		return nil, err
	}
	w := h.newWorker()
	reader, err := blockio.NewReader(blockio.ReaderConfig{Stores: s.chunks})
	if err := cmp.Or(err, w.RefreshMap(ctx, false)); err != nil {
		return nil, err
	}
	blocks := map[chunk.BlockID]meta.BlockRef{}
	for _, b := range file.Blocks {
		blocks[b.ID] = b
	}
	data := make([]byte, file.Attr.Size)
	for _, e := range file.Extents {
		dst, b := data[e.Off:][:e.Len], blocks[e.Block]
		if e.Kind == meta.ExtentInline {
			copy(dst, e.Inline)
		} else if err := reader.Read(ctx, w.Grant(chunk.RightRead), w.Map.Members(b.PG, b.Epoch), b.ID, e.BlockOff, dst); err != nil {
			return nil, err
		}
	}
	return &meta.ReadFileReply{Data: data}, nil
}

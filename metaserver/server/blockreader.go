package server

import (
	"context"
	"errors"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/blockio"
)

// errDataUnavailable ends a merge before it closes the drive, whose mounts would otherwise wait for the same data.
var errDataUnavailable = errors.New("cannot read the content of a file")

// blockReader reads file data on the leader for one call. It implements tree.BlockReader.
type blockReader struct {
	ctx  context.Context
	host *host

	worker *maintenance.Worker // these two are set by the first read
	reader *blockio.Reader
}

func (r *blockReader) ReadBlock(b meta.BlockRef, off uint32, dst []byte) (err error) {
	if r.reader == nil {
		if r.worker, err = r.host.workerWithMap(r.ctx, false); err != nil {
			return err
		}
		if r.reader, err = blockio.NewReader(blockio.ReaderConfig{Stores: r.worker.Chunks}); err != nil {
			return err
		}
	} else if b.Epoch > uint64(len(r.worker.Map.Placements)) { // written between two plans of a merge
		if err := r.worker.RefreshMap(r.ctx, true); err != nil {
			return err
		}
	}
	err = r.reader.Read(r.ctx, r.worker.Grant(chunk.RightRead), r.worker.Map.Members(b.PG, b.Epoch), b.ID, off, dst)
	if errs.Is(err, errs.Corrupt) && r.isImported(b.ID) {
		return fmt.Errorf("%w: %w", planner.ErrVanished, err)
	} else if errs.Is(err, errs.Unavailable) {
		return fmt.Errorf("%w: %w", errDataUnavailable, err)
	}
	return err
}

func (r *blockReader) isImported(id chunk.BlockID) bool {
	rec, err := read(r.host.view, func(v kv.View) (tree.BlockRec, error) {
		rec, _, err := tree.Block(v, id)
		return rec, err
	})
	return err == nil && rec.Source() != nil
}

package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/usage"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/blockio"
)

const (
	detachCheckBlocks  = 256 // in one call
	detachCheckReaders = 16
	// detachCheckPause is the longest time between two calls of one check.
	detachCheckPause = 10 * time.Second
)

// detachCheck is how far the check before a detach has come.
type detachCheck struct {
	after chunk.BlockID
	at    time.Time
}

// detach first checks that the bucket still serves every block that a file needs. A detach cannot be
// undone, and it rules out the refresh that would replace such a file. Each call checks a page of
// blocks, and returns errs.Again if more are left.
func (s *mirrorService) detach(ctx context.Context, q *meta.SourceCall) (*meta.Empty, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	source, err := readBy(h.view, state.SourceOf, q.Drive)
	if err != nil {
		return nil, err
	}
	if !source.Detached && (source.Role == meta.SourceMirror || source.Role == meta.SourceFork) {
		if err := s.checkNextBlocks(ctx, h, q.Drive, source.Mirror); err != nil {
			return nil, err
		}
	}
	_, err = h.submit(ctx, &state.Detach{Drive: q.Drive})
	h.env.Epochs.Note(0) // makes the rebalancer count
	return &meta.Empty{}, err
}

func (s *mirrorService) checkNextBlocks(ctx context.Context, h *host, drive, mirror meta.DriveID) error {
	var after chunk.BlockID
	if last, ok := s.detachChecks.LoadAndDelete(drive); ok && h.clock.Now().Sub(last.(detachCheck).at) < detachCheckPause {
		after = last.(detachCheck).after
	}
	var page []tree.LiveBlock
	err := h.view(func(v kv.View) error {
		return tree.ScanBlocks(v, after, func(id chunk.BlockID, rec tree.BlockRec) bool {
			if object := rec.Source(); object != nil && object.Mirror == uint64(mirror) && rec.State == tree.BlockLive {
				page = append(page, tree.LiveBlock{ID: id, Rec: rec})
			}
			return len(page) < detachCheckBlocks
		})
	})
	if err != nil {
		return err
	}
	vanished, err := findVanished(ctx, h, page)
	if err != nil {
		return errs.E("", errs.Refused, "cannot check the bucket, so the drive was not detached", err).WithHint("check the S3 service, and repeat the command")
	}
	if err := h.view(func(v kv.View) error { return checkNotNeeded(v, page, vanished) }); err != nil || len(page) < detachCheckBlocks {
		return err
	}
	s.detachChecks.Store(drive, detachCheck{page[len(page)-1].ID, h.clock.Now()})
	return errs.E("", errs.Again, "the bucket is being checked", nil)
}

// findVanished reads one byte of each block, and returns the blocks whose versions the bucket no longer serves.
func findVanished(ctx context.Context, h *host, blocks []tree.LiveBlock) (map[chunk.BlockID]bool, error) {
	w, err := h.workerWithMap(ctx, true)
	if err != nil {
		return nil, err
	}
	reader, err := blockio.NewReader(blockio.ReaderConfig{Stores: w.Chunks, HedgeMin: blockio.ColdHedge, HedgeMax: blockio.ColdHedge})
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex // guards vanished
	vanished, grant := map[chunk.BlockID]bool{}, w.Grant(chunk.RightRead)
	readers, ctx := errgroup.WithContext(ctx)
	readers.SetLimit(detachCheckReaders)
	for _, b := range blocks {
		relays := w.Map.Members(b.Rec.PG, w.Map.Epoch())
		readers.Go(func() error {
			err := reader.Read(ctx, grant, relays, b.ID, 0, make([]byte, 1))
			if !errs.Is(err, errs.Corrupt) {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			vanished[b.ID] = true
			return nil
		})
	}
	return vanished, readers.Wait()
}

// checkNotNeeded fails if a file of a drive or a snapshot has one of the vanished blocks of a page.
func checkNotNeeded(v kv.View, page []tree.LiveBlock, vanished map[chunk.BlockID]bool) error {
	unneeded, err := usage.Unreadable(v, vanished)
	var objects []string
	for _, b := range page {
		if url := fmt.Sprintf("%.300q", b.Rec.Source().URL()); vanished[b.ID] && !unneeded[b.ID] && !slices.Contains(objects, url) {
			objects = append(objects, url)
		}
	}
	if err != nil || len(objects) == 0 {
		return err
	}
	problem := "the drive was not detached, because the bucket no longer serves the imported versions of some objects, such as "
	return errs.E("", errs.Refused, problem+strings.Join(objects[:min(len(objects), 3)], ", "), nil).
		WithHint("run `agentdrive drive refresh`, and `agentdrive drive update` for each fork; then delete the files and snapshots that `agentdrive fsck` still names")
}

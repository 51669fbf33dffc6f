package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/retry"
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

func (s *mirrorService) detach(ctx context.Context, q *meta.SourceCall) (*meta.Empty, error) {
	return s.startCopy(ctx, q, &state.Detach{Drive: q.Drive})
}

func (s *mirrorService) setCopying(ctx context.Context, q *meta.SourceCall) (*meta.Empty, error) {
	op := &state.SetCopying{Drive: q.Drive, Copying: q.Copying}
	if q.Copying {
		return s.startCopy(ctx, q, op)
	}
	return s.replicas.inGroup(ctx, q.Group, op)
}

// startCopy first checks that the data fits, and that the bucket still serves every block that a file
// needs. Each call checks a page of blocks, and returns errs.Again if more are left.
func (s *mirrorService) startCopy(ctx context.Context, q *meta.SourceCall, op state.Internal) (*meta.Empty, error) {
	h, err := s.replicas.leadingHost(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	source, err := readBy(h.view, state.SourceOf, q.Drive)
	if err != nil {
		return nil, err
	}
	if !source.Detached && !source.Copying && (source.Role == meta.SourceMirror || source.Role == meta.SourceFork) {
		if err := s.checkNextBlocks(ctx, h, q.Drive, source.Mirror); err != nil {
			return nil, err
		}
	}
	_, err = h.submit(ctx, op)
	h.env.Epochs.Note(0) // makes the rebalancer count
	return &meta.Empty{}, err
}

func (s *mirrorService) checkNextBlocks(ctx context.Context, h *host, drive, mirror meta.DriveID) error {
	var after chunk.BlockID
	if last, ok := s.detachChecks.LoadAndDelete(drive); ok && h.clock.Now().Sub(last.(detachCheck).at) < detachCheckPause {
		after = last.(detachCheck).after
	} else if err := checkSpace(ctx, h, mirror); err != nil {
		return err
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

// restartPatience is how long checkSpace waits for a chunk server.
const restartPatience = 15 * time.Second

// checkSpace fails if a chunk server would be nearly full with its copies of a mirror's blocks, and those of the group's other detaches.
func checkSpace(ctx context.Context, h *host, mirror meta.DriveID) error {
	w, err := h.workerWithMap(ctx, true)
	if err != nil {
		return err
	}
	needed := map[chunk.ServerID]uint64{}
	err = h.view(func(v kv.View) error {
		copied, err := state.DetachedMirrors(v)
		if err != nil {
			return err
		}
		copied[mirror] = true
		return tree.ScanBlocks(v, chunk.BlockID{}, func(_ chunk.BlockID, rec tree.BlockRec) bool {
			if object := rec.Source(); object != nil && copied[meta.DriveID(object.Mirror)] && rec.State == tree.BlockLive {
				for _, server := range w.Map.Members(rec.PG, w.Map.Epoch()) {
					needed[server] += uint64(rec.Len)
				}
			}
			return true
		})
	})
	if err != nil {
		return err
	}
	statuses, began := w.Probe(ctx), h.clock.Now()
	for _, server := range slices.Sorted(maps.Keys(needed)) {
		now, answers := statuses[server]
		for !answers && h.clock.Now().Sub(began) < restartPatience && retry.Sleep(ctx, time.Second/2) == nil {
			now, answers = w.Probe(ctx)[server]
		}
		if !answers {
			return errs.E("", errs.Refused, fmt.Sprintf("the drive was not detached, because %s does not report its free space", meta.ChunkRef(server)), nil).WithHint("start it first")
		}
		if n := needed[server]; n > now.Free || (chunk.Status{Used: now.Used + n, Free: now.Free - n}).NearlyFull() {
			return errs.E("", errs.NoSpace, fmt.Sprintf("the drive was not detached, because its data does not fit: %s would get %d MiB, has %d MiB free, and must keep a tenth of its space free",
				meta.ChunkRef(server), n>>20, now.Free>>20), nil).WithHint("add space, or copy only the files that you need to another drive")
		}
	}
	return nil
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

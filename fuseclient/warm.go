package fuseclient

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"agentdrive/fuseclient/cache"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/diskcache"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/blockio"
)

const (
	warmMapReaders = 16
	warmPlanBytes  = 1 << 30 // of a file in one request
)

// WarmResult describes what Warm has put into the disk cache.
type WarmResult struct {
	Files   int64 `json:"files"`
	Bytes   int64 `json:"bytes"`   // of the pages that hold the files' data
	Fetched int64 `json:"fetched"` // the part of Bytes that the cache did not have
	// PartialBlockBytes is the data in blocks that a file uses only in part. A session of a subtree or a
	// fork knows it under a name that depends on how it got the file's map, and so may fetch it again.
	PartialBlockBytes int64 `json:"partial_block_bytes"`
	ServersOnHost     bool  `json:"servers_on_host"` // so only mounts with a size of their own use the cache
}

// Warm fills a disk cache with the data of files, or fails. It iterates over them again if blocks
// are deleted meanwhile. The client must have its own Link, without a disk cache.
func (c *Client) Warm(ctx context.Context, disk DiskCache, files iter.Seq2[meta.Ino, error], progress func(done, total int64)) (WarmResult, error) {
	onHost := c.link.cfg.serversOnHost(ctx, c.run.data.currentMap())
	if onHost && disk.Size == AutomaticCacheSize {
		return WarmResult{}, errs.E("", errs.Refused, "all servers are on this host, so its mounts have no disk cache by default", nil).
			WithHint("to use one anyway, give both warm and mount a --cache-size")
	}
	for attempt := 1; ; attempt++ {
		w := &warmer{client: c, blocks: map[diskcache.Key]*warmBlock{}, result: WarmResult{ServersOnHost: onHost}}
		if err := w.plan(ctx, files); err != nil {
			return WarmResult{}, err
		}
		err := w.fill(ctx, disk, progress)
		moved := errs.Is(err, errs.NotExist) || errs.Is(err, errs.Refused) || errors.Is(err, blockio.ErrLikelyDeleted)
		if !moved {
			return w.result, err
		}
		if attempt == readAttempts {
			return WarmResult{}, errs.E("", errs.IO, "the files keep changing, or a block is unreadable", err).
				WithHint("warm a snapshot, or run `agentdrive fsck`")
		}
	}
}

// warmer is one attempt of Warm.
type warmer struct {
	client *Client

	mu     sync.Mutex // guards the fields below; leaf
	blocks map[diskcache.Key]*warmBlock
	order  []*warmBlock // as in the files
	result WarmResult
}

type warmBlock struct {
	ref   meta.BlockRef
	key   diskcache.Key
	pages map[uint32]bool // that the files use
}

// plan finds the pages of files.
func (w *warmer) plan(ctx context.Context, files iter.Seq2[meta.Ino, error]) error {
	readers, reading := errgroup.WithContext(ctx)
	readers.SetLimit(warmMapReaders)
	for ino, err := range files {
		if err != nil || reading.Err() != nil {
			return errors.Join(err, readers.Wait(), ctx.Err())
		}
		readers.Go(func() error {
			err := w.planFile(reading, ino)
			if errs.Is(err, errs.NotExist) || errs.Is(err, errs.Stale) { // deleted since it was listed
				return nil
			}
			return err
		})
	}
	return readers.Wait()
}

func (w *warmer) planFile(ctx context.Context, ino meta.Ino) error {
	f := w.client.File(ino)
	defer w.client.CloseFile(ino)
	for off := uint64(0); ; {
		plan, err := resultOf[*core.FilePlan](w.client.run.do(callOf(ctx), core.ReadFile{Ino: ino, Off: off, Len: warmPlanBytes, Direct: true}))
		if err != nil {
			return err
		}
		w.addPieces(plan.Pieces, off == 0)
		if off += warmPlanBytes; off >= plan.Attr.Size {
			return nil
		}
		if off, err = f.Find(ctx, off, plan.Attr.Size, false); err != nil {
			return err
		}
	}
}

func (w *warmer) addPieces(pieces []core.Piece, first bool) {
	grant := w.client.run.grants.latest()
	w.mu.Lock()
	defer w.mu.Unlock()
	if first {
		w.result.Files++
	}
	used := map[*warmBlock]int64{}
	for _, p := range pieces {
		if p.Block == nil {
			continue
		}
		key := w.client.run.data.diskKey(grant, p.Block)
		b := w.blocks[key]
		if b == nil {
			b = &warmBlock{ref: *p.Block, key: key, pages: map[uint32]bool{}}
			w.blocks[key], w.order = b, append(w.order, b)
		}
		used[b] += int64(p.Len)
		for page := p.BlockOff / cache.PageSize; page*cache.PageSize < min(p.BlockOff+p.Len, b.ref.Len); page++ {
			b.pages[page] = true
		}
	}
	for b, n := range used {
		if n < int64(b.ref.Len) || b.ref.ID.IsAlias() {
			w.result.PartialBlockBytes += n
		}
	}
}

// runsOf returns the pages of b in runs that are fetched at once.
func (w *warmer) runsOf(b *warmBlock) (runs []diskcache.Run) {
	for pages := slices.Sorted(maps.Keys(b.pages)); len(pages) > 0; {
		n := 1
		for n < min(len(pages), diskcache.RunPages) && pages[n] == pages[n-1]+1 {
			n++
		}
		key, off := b.key, pages[0]*cache.PageSize
		key.Page, pages = pages[0], pages[n:]
		piece := &core.Piece{Block: &b.ref, BlockOff: off, Len: min(uint32(n)*cache.PageSize, b.ref.Len-off)}
		runs = append(runs, diskcache.Run{Key: key, Len: int(piece.Len), Fetch: func(ctx context.Context, dst []byte) error {
			_, err := w.client.ReadData(callOf(ctx), &core.FilePlan{Pieces: []core.Piece{*piece}, Cached: true}, dst)
			return err
		}})
		w.result.Bytes += int64(piece.Len)
	}
	return runs
}

func (w *warmer) fill(ctx context.Context, disk DiskCache, progress func(done, total int64)) error {
	var runs []diskcache.Run
	for _, b := range w.order {
		runs = append(runs, w.runsOf(b)...)
	}
	var done int64
	return diskcache.Fill(ctx, disk.Path, disk.Size, runs, func(r diskcache.Run, fetched bool) {
		w.mu.Lock()
		defer w.mu.Unlock()
		done += int64(r.Len)
		if fetched {
			w.result.Fetched += int64(r.Len)
		}
		progress(done, w.result.Bytes)
	})
}

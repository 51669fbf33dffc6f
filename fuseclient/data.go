package fuseclient

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/fuseclient/cache"
	"agentdrive/fuseclient/core"
	"agentdrive/fuseclient/internal/diskcache"
	"agentdrive/fuseclient/kernel"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/replication/blockio"
	"agentdrive/replication/blockrelay"
	"agentdrive/replication/members"
)

// mapRetry is the pause between attempts that wait for chunk servers or a newer
// cluster map.
const mapRetry = 200 * time.Millisecond

// maxReadRetry is the longest pause between the attempts of a read.
const maxReadRetry = 3 * time.Second

// dataPath reads and writes blocks on the chunk servers.
type dataPath struct {
	log        *slog.Logger
	client     *metaclient.Client
	cluster    [16]byte
	servers    *members.Registry
	readers    *blockio.Readers
	relay      relay
	writer     *blockio.Writer
	cache      *cache.Cache
	disk       *diskcache.Cache // or nil
	maps       clusterMap
	useReserve atomic.Bool // see Client.UseReserve

	mu   sync.Mutex // guards the fields below; leaf
	late map[chunk.BlockID]*lateAcks
}

// lateAcks are the copies of one block that became durable after the quorum.
// They are held back until the core has been sent BlockStored.
type lateAcks struct {
	pending int // reports still to come; set by deliverLateAcks
	early   []blockio.Late
	deliver func(chunk.ServerID) // nil until deliverLateAcks
}

func (d *dataPath) currentMap() *meta.MapReply {
	m, _ := d.maps.current()
	return m
}

// refresh fetches the cluster map.
func (d *dataPath) refresh(ctx context.Context) error {
	m, err := d.client.Map(ctx)
	if err == nil {
		err = m.CheckConfirmed()
	}
	if err != nil {
		return err
	}
	return d.maps.update(m, d.servers)
}

// put stores a block on a write quorum. The caller must then call
// deliverLateAcks. A stuck write starts over when the cluster's chunk servers
// change.
func (d *dataPath) put(ctx context.Context, grants blockio.GrantSource, ef core.PutBlock, sending *sync.WaitGroup, garbage *garbagePacer) (blockio.Ack, error) {
	b := chunk.Block{ID: ef.ID, Owner: ef.Owner, Sums: chunk.Sums(ef.Data), Data: ef.Data}
	for began := time.Now(); ; {
		b.Reserve = d.useReserve.Load()
		p, epoch, err := d.awaitPlacement(ctx, ef.ID)
		if err != nil {
			return blockio.Ack{}, err
		}
		d.mu.Lock()
		d.late[ef.ID] = &lateAcks{}
		d.mu.Unlock()
		attempt, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(epoch, cancel)
		var ack blockio.Ack
		if d.relaysWrites() {
			ack, err = d.relay.Put(attempt, grants, p, b)
		} else {
			ack, err = d.writer.PutBorrowed(attempt, grants, p, b, sending)
		}
		stop()
		cancel()
		if err != nil && ctx.Err() == nil && (d.currentMap().Epoch() != p.Epoch || errors.Is(err, blockrelay.ErrUnsupported)) {
			continue
		}
		if errs.Is(err, errs.NoSpace) && (b.Reserve || garbage.expectsSpace(ctx)) && awaitReserve(ctx, began) {
			continue
		}
		if err != nil && !errs.Is(err, errs.NoSpace) {
			// EACCES or EEXIST from a chunk server would mislead the application.
			err = errs.E("mount.write", errs.IO, "", err)
		}
		return ack, err
	}
}

// deliverLateAcks starts to pass a block's late copies to deliver. pending is
// the number of reports to expect.
func (d *dataPath) deliverLateAcks(id chunk.BlockID, pending int, deliver func(chunk.ServerID)) {
	d.mu.Lock()
	l := d.late[id]
	if l == nil {
		d.mu.Unlock()
		return
	}
	l.pending, l.deliver = pending-len(l.early), deliver
	early := l.early
	if l.pending <= 0 {
		delete(d.late, id)
	}
	d.mu.Unlock()
	for _, x := range early {
		if x.Err == nil && deliver != nil {
			deliver(x.Member)
		}
	}
}

// awaitPlacement chooses the replicas for a block, and waits while too few
// chunk servers have joined. It also returns the context from
// clusterMap.current.
func (d *dataPath) awaitPlacement(ctx context.Context, id chunk.BlockID) (blockio.Placement, context.Context, error) {
	for first := true; ; first = false {
		m, epochCtx := d.maps.current()
		pg, epoch, to, err := m.Place(id)
		if err == nil {
			return blockio.Placement{PG: pg, Epoch: epoch, Members: to, Quorum: m.Quorum, MinCopies: m.MinCopies}, epochCtx, nil
		}
		if first {
			d.log.Warn("writes wait for chunk servers", "err", err)
		}
		if retry.Sleep(ctx, mapRetry) != nil {
			return blockio.Placement{}, nil, err
		}
		if err := d.refresh(ctx); err != nil && ctx.Err() == nil {
			d.log.Warn("cannot fetch the cluster map", "err", err)
		}
	}
}

// onLate is the writer's callback.
func (d *dataPath) onLate(x blockio.Late) {
	d.mu.Lock()
	l := d.late[x.Block]
	if l == nil {
		d.mu.Unlock()
		return
	}
	if l.deliver == nil {
		l.early = append(l.early, x)
		d.mu.Unlock()
		return
	}
	if l.pending--; l.pending <= 0 {
		delete(d.late, x.Block)
	}
	deliver := l.deliver
	d.mu.Unlock()
	if x.Err == nil {
		deliver(x.Member)
	}
}

// cancelDelay is how long a read ignores its cancellation. Watching for that takes a goroutine,
// and most reads end sooner.
const cancelDelay = 10 * time.Millisecond

// untilClosed returns a context that also ends soon after cancel, if not nil, is closed.
func untilClosed(ctx context.Context, cancel <-chan struct{}) (context.Context, context.CancelFunc) {
	ctx, stop := context.WithCancel(ctx)
	watcher := time.AfterFunc(cancelDelay, func() {
		select {
		case <-cancel:
			stop()
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		watcher.Stop()
		stop()
	}
}

// readPlan assembles the bytes of a read. It gives up when ctx ends or the call
// is cancelled.
func (d *dataPath) readPlan(ctx context.Context, call *kernel.Call, grants *blockGrants, plan *core.FilePlan, scattered bool, dst []byte) (int, error) {
	total := 0
	for i := range plan.Pieces {
		total += int(plan.Pieces[i].Len)
	}
	if total > len(dst) { // checked before anything is written to dst
		return 0, errs.E("mount.read", errs.Corrupt, "plan is longer than the request", nil)
	}
	var wg sync.WaitGroup
	var once sync.Once
	var failed error
	var fetching context.Context // made at the first cache miss
	n := 0
	for i := range plan.Pieces {
		p := &plan.Pieces[i]
		part := dst[n : n+int(p.Len)]
		n += int(p.Len)
		switch {
		case p.Block != nil:
			if d.cache.Copy(p.Block.ID, p.BlockOff, part) {
				break
			}
			if fetching == nil {
				var stop context.CancelFunc
				call.BlocksBriefly()
				fetching, stop = untilClosed(ctx, call.Cancel())
				defer stop()
			}
			if !scattered && call.MayLend() {
				p = d.lendToReply(fetching, call, *p, n-len(part))
				part = part[len(part)-int(p.Len):]
			}
			if len(part) == 0 {
				break
			}
			read := func() {
				if err := d.readBlock(fetching, grants, p, readOptions{plan.Cached, scattered, call.AtLimit()}, part); err != nil {
					once.Do(func() { failed = err })
				}
			}
			if n == total {
				read() // the last piece needs no goroutine
			} else {
				wg.Go(read)
			}
		case p.Data != nil:
			copy(part, p.Data)
		default:
			clear(part)
		}
	}
	wg.Wait()
	if failed != nil {
		return 0, failed
	}
	return n, nil
}

// lendToReply lets the kernel copy the beginning of a piece straight from the cache, as far as that has been
// fetched ahead. at is the piece's place in the reply. It returns the rest of the piece.
func (d *dataPath) lendToReply(ctx context.Context, call *kernel.Call, p core.Piece, at int) *core.Piece {
	for p.Len > 0 {
		data, release := d.cache.Borrow(ctx, p.Block.ID, p.BlockOff, int(p.Len))
		if data == nil {
			break
		}
		call.ReplyFrom(at, data, release)
		at, p.BlockOff, p.Len = at+len(data), p.BlockOff+uint32(len(data)), p.Len-uint32(len(data))
	}
	return &p
}

// readOptions describe a read of a block.
type readOptions struct {
	cached    bool // see core.FilePlan.Cached
	scattered bool
	atLimit   error // if set, the result at the drive's bandwidth limit, instead of a wait
}

// readBlock reads a range of a block. It waits, instead of failing, while no
// replica answers. A block from a cached map is not waited for if the replicas
// that do answer have deleted it.
func (d *dataPath) readBlock(ctx context.Context, grants *blockGrants, p *core.Piece, o readOptions, dst []byte) error {
	if d.readFromDisk(ctx, grants, p, dst) {
		d.cache.NoteHit(len(dst))
		return nil
	}
	fetch := d.fetcher(grants, p.Block, o.cached, false)
	for began, first := time.Now(), true; ; first = false {
		err := d.readWithinLimit(ctx, p, o, dst, fetch)
		if !o.cached && errors.Is(err, blockio.ErrLikelyDeleted) {
			continue // shared the fetch of a read with a cached map
		}
		if err == nil || !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
			return err
		}
		if first {
			fetch = d.fetcher(grants, p.Block, o.cached, true)
			d.log.Warn("a read waits for chunk servers", "block", p.Block.ID.String(), "err", err)
		}
		// The pause grows with the outage, or thousands of waiting reads would keep the servers busy.
		if retry.Sleep(ctx, min(mapRetry+time.Since(began)/10, maxReadRetry)) != nil {
			return errs.E("mount.read", errs.Interrupted, "", err)
		}
		if err := d.refresh(ctx); err != nil && ctx.Err() == nil {
			d.log.Debug("cannot fetch the cluster map", "err", err)
		}
	}
}

// readWithinLimit repeats a read while its drive is at its bandwidth limit. It waits outside
// the cache, whose fetches other drives may share.
func (d *dataPath) readWithinLimit(ctx context.Context, p *core.Piece, o readOptions, dst []byte, fetch cache.Fetch) error {
	read := d.cache.Read
	if o.scattered {
		read = d.cache.ReadScattered
	}
	for attempt := 0; ; attempt++ {
		err := read(ctx, p.Block.ID, p.Block.Len, p.BlockOff, dst, fetch)
		if !errors.Is(err, blockio.ErrLimited) {
			return err
		}
		if o.atLimit != nil {
			return o.atLimit
		}
		if retry.Sleep(ctx, retry.Backoff{Min: 10 * time.Millisecond, Max: 100 * time.Millisecond}.Delay(attempt)) != nil {
			return errs.E("mount.read", errs.Interrupted, "", err)
		}
	}
}

// prefetch loads a range of a block into the cache. It makes one attempt.
func (d *dataPath) prefetch(ctx context.Context, grants *blockGrants, p *core.Piece) error {
	return d.cache.Load(ctx, p.Block.ID, p.Block.Len, p.BlockOff, p.Len, d.fetcher(grants, p.Block, true, false))
}

// reserve returns the function that fetches a range ahead of a stream, or nil.
func (d *dataPath) reserve(grants *blockGrants, p core.Piece) func(context.Context) error {
	load := d.cache.Reserve(p.Block.ID, p.Block.Len, p.BlockOff, p.Len, p.Block.Cold())
	if load == nil {
		return nil
	}
	return func(ctx context.Context) error { return load(ctx, d.fetcher(grants, p.Block, true, false)) }
}

// fetcher returns the function that reads a block from the disk cache or the chunk
// servers. Either needs a valid grant, and reaches only blocks of the grant's drive, or of
// the drive that the block's proof names. So forks share what they inherit.
func (d *dataPath) fetcher(grants *blockGrants, b *meta.BlockRef, maybeDeleted, maybeMoved bool) cache.Fetch {
	return func(ctx context.Context, id chunk.BlockID, off uint32, dst []byte) error {
		g, err := grants.current(ctx)
		if err != nil {
			return err
		}
		g.Proof = b.Proof
		fetch := func(ctx context.Context, id chunk.BlockID, off uint32, dst []byte) error {
			from := d.maps.sources(b, maybeMoved)
			if len(from) == 0 {
				// Written under an epoch newer than our map, which is fetched again.
				return errs.E("mount.read", errs.Unavailable, fmt.Sprintf("the cluster map does not know placement epoch %d of block %s", b.Epoch, id), nil)
			}
			return d.chooseReader(b.Cold(), maybeDeleted)(ctx, g, from, id, off, dst)
		}
		if d.disk != nil {
			fetch = d.disk.Through(d.diskKey(g, b), b.Len, b.Cold(), fetch)
		}
		return fetch(ctx, id, off, dst)
	}
}

func (d *dataPath) close() error {
	err := errors.Join(d.writer.Close(), d.servers.Close())
	if d.relay.Client != nil {
		err = errors.Join(err, d.relay.Close())
	}
	return err
}

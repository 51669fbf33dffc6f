// Package compactor rewrites file data in the background on a group's leader: it
// empties mostly dead blocks, merges fragmented extents and moves inline data into
// blocks, that of tiny files once they are cold. See docs/operations/compaction.md.
package compactor

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/obs"
	"agentdrive/internal/pace"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/blockio"
)

// Data that is still being written is rewritten only where that is cheap, because
// it is likely to be overwritten anyway.
var (
	hotPolicy  = tree.Policy{LivePercent: 50, MergeBytes: 8 << 10, InlineBytes: 128 << 10}
	coldPolicy = tree.Policy{LivePercent: 80, MergeBytes: 32 << 10}
)

// mergeFactor is how many bytes may be rewritten, once a window has cooled down, for
// each byte that was written to it. Even a few fragments slow sequential reads.
const mergeFactor = 16

// Group is the Raft group that a Compactor works for.
type Group interface {
	// Leading returns the leader term, if this server leads and may compact.
	Leading() (term uint64, ok bool)
	// View calls fn with the current state and the index of its last entry.
	View(fn func(v kv.View, index uint64) error) error
	// Submit commits an operation.
	Submit(ctx context.Context, op state.Internal) error
	// Cluster returns the cluster map and a grant to read and write blocks.
	Cluster(ctx context.Context) (meta.MapReply, chunk.Grant, error)
	// FreeBytes is the free space of the chunk servers per copy; 0 if unknown.
	FreeBytes() uint64
}

// Config of a Compactor. Only Metrics may be left out.
type Config struct {
	ID        uint32 // of the group
	Group     Group
	Writes    *Tracker
	Stores    blockio.Stores
	Interval  time.Duration // between rounds
	FreeGrace time.Duration // until a freed block is deleted
	Clock     clock.Clock
	Log       *slog.Logger
	Metrics   *obs.Registry
}

// Compactor decides what to rewrite and when. It keeps nothing on disk: a new
// leader scans each drive once.
type Compactor struct {
	cfg      Config
	metrics  *metrics
	copier   *copier
	task     *pace.Task
	term     uint64
	drives   map[meta.DriveID]*drive
	confined bool // subtree mounts read only their own ranges of a block

	loaded     uint64 // index of the state that drives is of
	counted    uint64 // index of a state without uncounted quotas
	nextCount  int64  // monotonic time
	surveyed   uint64 // index of the state at the last survey
	nextSurvey int64  // monotonic time
}

// New makes a compactor, which Run starts.
func New(cfg Config) (*Compactor, error) {
	c := &Compactor{cfg: cfg, metrics: newMetrics(&cfg), task: pace.Background.Begin(nil)}
	var err error
	c.copier, err = newCopier(&c.cfg, c.metrics)
	return c, err
}

// Run works until ctx ends.
func (c *Compactor) Run(ctx context.Context) {
	defer c.copier.writer.Close()
	for pause := c.cfg.Interval; c.sleep(ctx, pause) == nil; {
		began := c.cfg.Clock.Mono()
		if err := c.round(ctx); err != nil {
			c.term = 0 // visits were lost, so begin like a new leader
			c.report(ctx, 0, err)
		}
		pause = c.cfg.Interval - time.Duration(c.cfg.Clock.Mono()-began)
	}
}

func (c *Compactor) round(ctx context.Context) error {
	due, overflow := c.cfg.Writes.endRound()
	tiny, created := c.cfg.Writes.takeTiny(), c.cfg.Writes.takeCreated()
	term, ok := c.cfg.Group.Leading()
	if !ok {
		c.term = 0
		c.metrics.dead.Set(0)
		return nil
	}
	if term != c.term {
		c.term, c.drives, c.surveyed = term, nil, 0
	}
	if err := c.copier.freeAbandoned(ctx); err != nil {
		return err
	}
	if err := c.loadDrives(overflow, created); err != nil {
		return err
	}
	if err := c.countQuotas(ctx); err != nil {
		return err
	}
	began := c.cfg.Clock.Mono()
	for len(due) > 0 {
		n := 1
		for n < len(due) && due[n].drive == due[0].drive {
			n++
		}
		if d := c.drives[due[0].drive]; d != nil {
			c.work(ctx, d, func(b *batch) error { return c.visit(ctx, d, b, due[:n]) })
		}
		due = due[n:]
	}
	// Scans get as much time as visits took, so that neither starves the other.
	budget := max(c.cfg.Clock.Mono()-began, int64(c.cfg.Interval))
	if err := c.survey(ctx); err != nil {
		return err
	}
	now := c.cfg.Clock.Mono()
	scanning := slices.DeleteFunc(slices.Collect(maps.Values(c.drives)), func(d *drive) bool { return !d.scanDue(now) })
	for _, d := range scanning {
		c.work(ctx, d, func(b *batch) error { return c.scan(ctx, d, b, budget/int64(len(scanning))) })
	}
	c.packDrives(ctx, tiny, budget)
	return nil
}

func (c *Compactor) loadDrives(rescan map[meta.DriveID]bool, createdIn map[meta.DriveID]uint64) error {
	return c.cfg.Group.View(func(v kv.View, index uint64) error {
		if c.drives != nil && index == c.loaded && len(rescan) == 0 {
			return nil
		}
		c.loaded = index // after a failure, Run begins like a new leader
		list, err := state.GroupDrives(v)
		packAges, agesErr := state.PackAges(v)
		confined, confinedErr := state.BlocksConfined(v)
		c.confined = confined
		known := c.drives
		c.drives = map[meta.DriveID]*drive{}
		for _, rec := range list {
			if rec.Dropped || rec.ID.IsSnapshot() {
				continue
			}
			d := known[rec.ID]
			if d == nil {
				d = &drive{scanWanted: createdIn[rec.ID] != c.term, unreadable: map[chunk.BlockID]bool{}}
			}
			d.space, d.scanWanted = rec.Space(), d.scanWanted || rescan[rec.ID]
			d.packing.age = (*time.Duration)(packAges[rec.ID])
			if meta.IsHiddenDrive(rec.Name) { // a volume has too few tiny files to gain from it
				d.packing.age = new(time.Duration)
			}
			c.drives[rec.ID] = d
		}
		return cmp.Or(err, agesErr, confinedErr)
	})
}

// work rewrites what fill collects. A failure pauses this drive alone; a scan
// afterwards finds what was left out.
func (c *Compactor) work(ctx context.Context, d *drive, fill func(*batch) error) {
	if c.cfg.Clock.Mono() < d.failed.until {
		return
	}
	b := new(batch)
	err := fill(b)
	if err == nil {
		err = c.flush(ctx, d, b)
	}
	if err != nil {
		d.scanWanted = true
		d.failed.extend(c.cfg.Clock.Mono(), c.cfg.Interval, maxFailurePause)
		c.report(ctx, d.space.Drive, err)
	}
}

func (c *Compactor) report(ctx context.Context, drive meta.DriveID, err error) {
	if ctx.Err() == nil && !errs.Is(err, errs.NotLeader) && !errs.Is(err, errs.Again) {
		c.metrics.failures.Inc()
		c.cfg.Log.Warn("compaction failed; will retry", "group", c.cfg.ID, "drive", uint64(drive), "err", err)
	}
}

// visit judges windows that were written.
func (c *Compactor) visit(ctx context.Context, d *drive, b *batch, due []visit) error {
	// What the hot policy left in a file's other windows may be worth moving now.
	c.surveyed, d.deadAtScan = 0, 0
	for _, w := range due {
		from, to, err := c.rangeOf(d, w)
		for err == nil && from < to {
			from, err = c.judge(ctx, d, b, w, from, to)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *Compactor) rangeOf(d *drive, w visit) (from, to uint64, err error) {
	if w.window != tailWindow {
		return w.window * tree.Window, min((w.window+1)*tree.Window, meta.MaxSize), nil
	}
	err = d.view(c.cfg.Group, func(v kv.View) error {
		res, err := d.space.Read(v, &meta.GetAttr{Ino: w.ino})
		if err == nil {
			// One window more, for what was appended since the round began.
			to = res.(*meta.AttrResult).Attr.Size
			from = (to - min(to, w.written+tree.Window)) / tree.Window * tree.Window
		} else if errs.Is(err, errs.Stale) {
			return nil
		}
		return err
	})
	return from, to, err
}

// judge adds to the batch what is worth rewriting in the first window of a range,
// and returns where to continue.
func (c *Compactor) judge(ctx context.Context, d *drive, b *batch, w visit, from, to uint64) (uint64, error) {
	if err := c.yield(ctx); err != nil {
		return from, err
	}
	var plan tree.Plan
	err := d.view(c.cfg.Group, func(v kv.View) (err error) {
		plan, err = d.space.PlanCompaction(v, w.ino, from, to, func(window uint64) tree.Policy {
			c.metrics.windows.Inc()
			if c.cfg.Writes.hot(w.fileID, window) {
				return hotPolicy
			}
			policy := coldPolicy
			policy.PackBefore = b.packBefore
			if window == w.window {
				policy.MergeBudget = mergeFactor * w.written
			}
			return policy
		})
		return err
	})
	if errs.Is(err, errs.Again) {
		c.cfg.Writes.revisit(w.fileID)
		return meta.MaxSize, nil
	}
	if plan.Unpacked {
		// A file that is passed over while it is hot must not stay due.
		d.packing.add(inodeRange{w.ino, w.ino, max(plan.Ctime, b.packBefore)})
	}
	b.mixTiny = c.confined
	rest := slices.DeleteFunc(plan.Extents, func(e meta.Extent) bool { return d.unreadable[e.Block] })
	for err == nil && len(rest) > 0 {
		if rest = b.add(&plan, rest); len(rest) > 0 || b.full() {
			err = c.flush(ctx, d, b)
		}
	}
	return plan.Next, err
}

// flush rewrites and empties a batch.
func (c *Compactor) flush(ctx context.Context, d *drive, b *batch) error {
	taken := *b
	b.pieces, b.bytes, b.windows = nil, 0, 0
	if taken.bytes == 0 {
		return nil
	}
	unreadable, err := c.copier.rewrite(ctx, d.space.Drive, &taken)
	if err != nil {
		return err
	}
	d.failed = backoff{}
	d.skip(unreadable, c.cfg.Clock.Mono(), c.cfg.Interval)
	if err := c.yield(ctx); err != nil {
		return err
	}
	// The originals stay for FreeGrace. Copies may take a quarter of the free space
	// in that time, so that compaction does not fill a disk.
	if free := c.cfg.Group.FreeBytes(); free > 0 {
		return c.sleep(ctx, time.Duration(min(1, 4*float64(taken.bytes)/float64(free))*float64(c.cfg.FreeGrace)))
	}
	return nil
}

// yield keeps the work within the budget, and ends it with the leader term.
func (c *Compactor) yield(ctx context.Context) error {
	if term, ok := c.cfg.Group.Leading(); !ok || term != c.term {
		return errs.E("compaction", errs.NotLeader, "the leader term has ended", nil)
	}
	return c.task.Rest(ctx)
}

package compactor

import (
	"context"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	scanPage = 1024 // records read from one view
	// minDead is the dead space that a drive may have beyond its allowed share.
	minDead = 1 << 20
	// surveyRest is how many times its duration passes between two surveys.
	surveyRest = 10

	// Longest pauses, in intervals.
	maxFailurePause    = 12
	maxUnreadablePause = 360
)

// drive is the compaction state of one drive.
type drive struct {
	space   tree.Space
	failed  backoff
	packing packing

	scanWanted bool
	ino        meta.Ino // cursor of the running scan; 0: none is running
	off        uint64
	deadAtScan uint64 // dead bytes for which the last scan was started

	unreadable map[chunk.BlockID]bool // left alone until retry ends
	retry      backoff
}

func (d *drive) skip(blocks []chunk.BlockID, now int64, interval time.Duration) {
	if len(blocks) > 0 && len(d.unreadable) == 0 {
		d.retry.extend(now, interval, maxUnreadablePause)
	}
	for _, id := range blocks {
		d.unreadable[id] = true
	}
}

// scanDue starts a scan if one is needed, and reports whether one is running.
func (d *drive) scanDue(now int64) bool {
	if now < d.failed.until {
		return false
	}
	if d.ino != 0 {
		return true
	}
	if len(d.unreadable) == 0 {
		d.retry = backoff{}
	} else if now >= d.retry.until {
		clear(d.unreadable)
		d.scanWanted = true
	}
	if d.scanWanted {
		d.scanWanted, d.ino, d.off = false, meta.RootIno, 0
	}
	return d.ino != 0
}

// view returns errs.Again once a move has taken the drive, whose remaining records are incomplete.
func (d *drive) view(g Group, fn func(kv.View) error) error {
	return g.View(func(v kv.View, _ uint64) error {
		if err := state.CheckResident(v, d.space.Drive); errs.Is(err, errs.Moved) || errs.Is(err, errs.Unavailable) {
			return errs.E("", errs.Again, "", err)
		} else if err != nil {
			return err
		}
		return fn(v)
	})
}

// scan continues to judge all files of a drive, for about budget nanoseconds.
func (c *Compactor) scan(ctx context.Context, d *drive, b *batch, budget int64) error {
	deadline := c.cfg.Clock.Mono() + budget
	for d.ino != 0 {
		var files []meta.Ino
		var next meta.Ino
		err := d.view(c.cfg.Group, func(v kv.View) (err error) {
			files, next, err = d.space.FilesWithData(v, d.ino, scanPage)
			return err
		})
		if err != nil {
			return err
		}
		for _, ino := range files {
			if ino != d.ino {
				d.ino, d.off = ino, 0
			}
			for d.off < meta.MaxSize {
				if d.off, err = c.judge(ctx, d, b, visit{fileID: fileID{d.space.Drive, ino}},
					d.off, meta.MaxSize); err != nil || c.cfg.Clock.Mono() > deadline {
					return err
				}
			}
		}
		d.ino, d.off = next, 0
		if err := c.yield(ctx); err != nil {
			return err
		}
	}
	c.metrics.scans.Inc()
	return nil
}

// survey sums the block table if the state has changed, and asks for a scan of the
// drives with too much dead space. Only a scan finds the files that still use a
// block, since blocks do not refer back to them.
func (c *Compactor) survey(ctx context.Context) error {
	began := c.cfg.Clock.Mono()
	if began < c.nextSurvey {
		return nil
	}
	last := c.surveyed
	var owners map[meta.LayerID]state.BlockOwner
	err := c.cfg.Group.View(func(v kv.View, index uint64) (err error) {
		c.surveyed = index
		if index != last {
			owners, err = state.BlockOwners(v)
		}
		return err
	})
	if err != nil || c.surveyed == last {
		return err
	}
	live, dead := map[meta.LayerID]uint64{}, map[meta.LayerID]uint64{}
	read := func(fn func(kv.View) error) error {
		return c.cfg.Group.View(func(v kv.View, _ uint64) error { return fn(v) })
	}
	err = tree.WalkLiveBlocks(read, chunk.BlockID{}, scanPage, func(page []tree.LiveBlock) error {
		for _, b := range page {
			used := min(b.Rec.Live, uint64(b.Rec.Len))
			keeper := owners[b.Rec.Layer].Keeper.Layer
			live[keeper] += used
			dead[keeper] += uint64(b.Rec.Len) - used
		}
		return c.yield(ctx)
	})
	if err != nil {
		return err
	}
	var total uint64
	for _, d := range c.drives {
		live, dead := live[d.space.Layer], dead[d.space.Layer]
		total += dead
		if live*100/coldPolicy.LivePercent+minDead < live+dead && dead != d.deadAtScan {
			d.scanWanted, d.deadAtScan = true, dead
		}
	}
	c.metrics.dead.Set(int64(total))
	now := c.cfg.Clock.Mono()
	c.nextSurvey = now + surveyRest*(now-began)
	return nil
}

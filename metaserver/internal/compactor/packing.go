package compactor

import (
	"context"
	"slices"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// packing is a drive's state for moving cold tiny files from the metadata into blocks.
// Candidates come from the Tracker and from scans, so a drive without any costs nothing.
type packing struct {
	age     *time.Duration // nil for the default; 0 means never
	waiting inodeRanges
	oldest  int64 // the earliest time in waiting
}

func (p *packing) add(r inodeRange) {
	if len(p.waiting) == 0 || r.since < p.oldest {
		p.oldest = r.since
	}
	p.waiting = p.waiting.with(r)
}

// due returns the time before which files are cold, and whether to pack them now. The oldest
// waits for a further quarter of the age, so that a slow writer's files share blocks too.
func (p *packing) due(now int64) (before int64, ok bool) {
	age := int64(meta.DefaultPackAfter)
	if p.age != nil {
		age = int64(*p.age)
	}
	before = now - age
	return before, age > 0 && len(p.waiting) > 0 && p.oldest < before && before-p.oldest >= age/4
}

// packDrives notes the files that were written, and packs cold ones for about budget nanoseconds.
func (c *Compactor) packDrives(ctx context.Context, written map[meta.DriveID]inodeRanges, budget int64) {
	now, deadline := c.cfg.Clock.Now().UnixNano(), c.cfg.Clock.Mono()+budget
	for id, d := range c.drives { // in random order, so that a large drive starves no other
		for _, r := range written[id] {
			d.packing.add(inodeRange{max(r.first, meta.RootIno), max(r.last, meta.RootIno), now})
		}
		before, due := d.packing.due(now)
		if mono := c.cfg.Clock.Mono(); !due || !c.confined || mono < d.failed.until || mono > deadline {
			continue
		}
		if err := c.pack(ctx, d, before, deadline); err != nil {
			d.failed.extend(c.cfg.Clock.Mono(), c.cfg.Interval, maxFailurePause)
			c.report(ctx, id, err)
		}
	}
}

// pack works through a drive's cold ranges until the deadline.
func (c *Compactor) pack(ctx context.Context, d *drive, before, deadline int64) error {
	if ok, err := c.mayPack(ctx, d); !ok || err != nil {
		return err
	}
	earlier := d.packing
	d.packing.waiting = nil // judge adds the files that are still warm
	b := &batch{packBefore: before}
	var err error
	for _, r := range slices.Clone(earlier.waiting).joined() {
		for err == nil && r.first != 0 && r.since < before && c.cfg.Clock.Mono() <= deadline {
			r.first, err = c.packPage(ctx, d, b, r)
		}
		if r.first != 0 {
			d.packing.add(r)
		}
	}
	if err == nil {
		err = c.flush(ctx, d, b)
	}
	if err != nil {
		d.packing = earlier
	}
	return err
}

func (c *Compactor) mayPack(ctx context.Context, d *drive) (ok bool, err error) {
	cluster, _, err := c.cfg.Group.Cluster(ctx)
	// Only the operator may trade replicated metadata for a block with one copy.
	if err != nil || d.packing.age == nil && cluster.Copies == 1 && len(cluster.MetaServers) > 1 {
		return false, err
	}
	err = c.cfg.Group.View(func(v kv.View, _ uint64) error {
		_, merging, err := state.MergeInto(v, d.space.Drive) // its files are noted before they exist
		ok = !merging
		return err
	})
	return ok, err
}

// packPage judges the first files of a range, and returns where to continue, or 0 at its end.
func (c *Compactor) packPage(ctx context.Context, d *drive, b *batch, r inodeRange) (next meta.Ino, err error) {
	var files []meta.Ino
	err = d.view(c.cfg.Group, func(v kv.View) (err error) {
		files, next, err = d.space.TinyFiles(v, r.first, r.last, scanPage)
		return err
	})
	for _, ino := range files {
		for off := uint64(0); err == nil && off < meta.MaxSize; {
			off, err = c.judge(ctx, d, b, visit{fileID: fileID{d.space.Drive, ino}}, off, meta.MaxSize)
		}
	}
	if err != nil {
		return next, err
	}
	return next, c.yield(ctx)
}

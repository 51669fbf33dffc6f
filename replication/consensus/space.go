package consensus

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/replication/store"
)

// lowSpaceTrailingLogs replaces Tuning.TrailingLogs while space is low.
const lowSpaceTrailingLogs = 64

// OutOfSpace reports whether a leader should refuse entries that add data: its
// own disk is below the reserve and it cannot hand over, or those of the followers
// that it depends on are.
func (g *Group) OutOfSpace() bool {
	peers := g.peers.Load()
	return g.cfg.Reserve.Low() && !peers.othersSuffice || peers.lowSpace
}

// checkDisk fails while the replica cannot write, because its disk is full or hangs.
func (c *Config) checkDisk() error {
	switch {
	case c.Reserve.Full():
		return errDiskFull
	case c.Watchdog.Hung():
		return errDiskHung
	}
	return nil
}

// resignWithoutDisk reports leadership as lost while the disk is full or hangs. The library
// cannot: its main loop may be waiting for the disk. To the owner the pause is then
// an outage, in which no session expires. Leadership resumes in a new term.
func (g *Group) resignWithoutDisk() {
	for resigned := false; g.sleep(250 * time.Millisecond); {
		unusable := g.cfg.checkDisk() != nil
		if unusable {
			g.lead.lost()
		} else if resigned && g.raft.State() == raft.Leader {
			g.campaign()
		}
		resigned = unusable
	}
}

// Badger and the log give space back only as new entries arrive. So the state is
// also compacted when much of it was replaced and the group has become quiet.
const (
	minReplaced  = 16 << 20
	quietChecks  = 10        // in a row, a second apart
	quietEntries = 32        // between two checks
	quietBytes   = 256 << 10 // replaced between two checks

	// tombstoneCost is the bytes that a deleted key counts for: scans pass over it
	// until it is compacted, which slows reading the map of a defragmented file.
	tombstoneCost = 1 << 10
)

// garbageWatch decides when a quiet group's state is worth compacting.
type garbageWatch struct {
	last  store.Stats
	quiet int
}

func (w *garbageWatch) due(now store.Stats) bool {
	w.quiet++
	if now.Applied.Index-w.last.Applied.Index > quietEntries || now.Replaced-w.last.Replaced > quietBytes {
		w.quiet = 0
	}
	w.last = now
	return w.quiet >= quietChecks && now.Replaced+now.Deleted*tombstoneCost >= max(minReplaced, now.Bytes/4)
}

// restFactor is how many times longer a replica rests than it has worked to free space.
const restFactor = 4

// compactionRest is the pause after a compaction.
type compactionRest struct {
	until    time.Time
	replaced int64 // the part of store.Stats.Replaced that the compaction has failed to free
}

// isOver ends the pause early if space is low and much has been deleted since, because writers wait for that space.
// For example, a disk fills up, and a compaction of five minutes frees nothing. The operator deletes a large drive
// meanwhile. The next compaction then starts at once, and not twenty minutes later.
func (r compactionRest) isOver(now time.Time, stats store.Stats, low bool) bool {
	return !now.Before(r.until) || low && stats.Replaced-r.replaced > stats.Bytes/4
}

// reclaimSpace compacts the state and cuts the log while space is low, and after
// large deletions. It also bounds the size of the log.
func (g *Group) reclaimSpace() {
	var garbage garbageWatch
	var rest compactionRest
	for pause := time.Duration(0); g.sleep(time.Second + pause); {
		// The extra second lets a program that is filling the disk fast finish first.
		low := g.cfg.Reserve.Low() && g.sleep(time.Second)
		stats, err := g.state.Stats()
		if (low || err == nil && garbage.due(stats)) && !g.cfg.Reserve.Full() && rest.isOver(time.Now(), stats, low) {
			rest = g.compact(stats, low)
		}
		begun := time.Now()
		if err := errors.Join(boundReplay(g.state, stats, g.cfg.Reserve), g.boundLog()); err != nil && g.ctx.Err() == nil {
			g.cfg.Log.Warn("cannot bound the size of the log", "err", err)
		}
		pause = restFactor * time.Since(begun)
	}
}

// compact compacts the state and cuts the log. Unless space is low, it gives way to a burst of commits.
func (g *Group) compact(before store.Stats, low bool) (rest compactionRest) {
	begun, compact := time.Now(), g.state.CompactUntilBusy
	if low {
		compact = g.state.Compact
	}
	err := compact()
	if err == nil || errs.Is(err, errs.NoSpace) {
		g.cutLog()
	} else if !errs.Is(err, errs.Unavailable) {
		g.failed(err)
	}
	if err != nil {
		rest.replaced = before.Replaced
	}
	rest.until = time.Now().Add(restFactor * time.Since(begun))
	return rest
}

// cutLog drops the entries that are kept for lagging followers only.
func (g *Group) cutLog() {
	first, err := g.log.FirstIndex()
	durable, derr := g.state.Durable()
	if err != nil || derr != nil || durable < first+2*lowSpaceTrailingLogs || g.cfg.Reserve.Check() != nil {
		return
	}
	g.cutLogTo(lowSpaceTrailingLogs)
}

// cutLogTo keeps the last entries, and all that the state does not have on stable storage.
func (g *Group) cutLogTo(entries uint64) {
	g.reload(func(c *raft.ReloadableConfig) { c.TrailingLogs = entries })
	defer g.reload(func(c *raft.ReloadableConfig) { c.TrailingLogs = g.cfg.Tuning.TrailingLogs })
	err := g.await(g.ctx, "consensus.snapshot", g.raft.Snapshot())
	if err != nil && g.ctx.Err() == nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		g.cfg.Log.Warn("cannot cut the log to free space", "err", err)
	}
}

// reserveWriter fails before a snapshot file takes the space that Badger needs.
type reserveWriter struct {
	w       io.Writer
	reserve *disk.Reserve
}

func (w reserveWriter) Write(p []byte) (int, error) {
	if err := w.reserve.Check(); err != nil {
		return 0, err
	}
	return w.w.Write(p)
}

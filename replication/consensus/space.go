package consensus

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/pace"
	"agentdrive/replication/store"
)

// lowSpaceTrailingLogs replaces Tuning.TrailingLogs while space is low.
const lowSpaceTrailingLogs = 64

// OutOfSpace reports whether a leader should refuse entries that add data: its
// own disk is below the reserve and it cannot hand over, or those of the followers
// that it depends on are.
func (g *Group) OutOfSpace() bool {
	peers := g.peers.Load()
	return peers.lowSpace || g.cfg.Reserve.Low() && (peers.cannotHandOver || !g.hearsOfOthers())
}

// hearsOfOthers reports whether there are other voters whose reports can be fetched.
func (g *Group) hearsOfOthers() bool {
	_, ok := g.cfg.Terms.(ReportPeers)
	return ok && len(g.voters()) > 1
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
	for resigned := false; g.awaitTick(250 * time.Millisecond); {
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

// reclaimSpace compacts the state and cuts the log while space is low, and after
// large deletions. It also bounds the size of the log.
func (g *Group) reclaimSpace() {
	var garbage garbageWatch
	for g.awaitTick(time.Second) {
		// The extra second lets a program that is filling the disk fast finish first.
		low := g.cfg.Reserve.Low() && g.sleep(time.Second)
		stats, err := g.state.Stats()
		if (low || err == nil && garbage.due(stats)) && !g.cfg.Reserve.Full() {
			g.compact(low)
		}
		task := pace.Background.Begin(g.cfg.Reserve.Low)
		if err := errors.Join(boundReplay(g.state, stats, g.cfg.Reserve), g.boundLog(), task.Rest(g.ctx)); err != nil && g.ctx.Err() == nil {
			g.cfg.Log.Warn("cannot bound the size of the log", "err", err)
		}
	}
}

// compact compacts the state and cuts the log. Unless space is low, it gives way to a burst of commits.
func (g *Group) compact(low bool) {
	compact := g.state.CompactUntilBusy
	if low {
		compact = g.state.Compact
	}
	began := time.Now()
	err := compact()
	if err == nil || errs.Is(err, errs.NoSpace) {
		g.cutLog()
	} else if !errs.Is(err, errs.Unavailable) {
		g.failed(err)
	}
	if errs.Is(err, errs.NoSpace) { // the next attempt repeats the scans, and is unlikely to free more
		g.sleep(4 * time.Since(began))
	}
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

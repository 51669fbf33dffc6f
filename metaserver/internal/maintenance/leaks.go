package maintenance

import (
	"context"
	"errors"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/kv"
	"agentdrive/internal/pace"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	// LeakGrace passes between an election and the first search, and between finding a leak and deleting it.
	LeakGrace = time.Hour
	// LeakInterval passes between two searches.
	LeakInterval = 24 * time.Hour
	// maxLeaks bounds the leaks that one search keeps for a server.
	maxLeaks = 16 * chunk.MaxPerCall
)

// Amount measures stored data.
type Amount struct{ Pieces, Bytes uint64 }

// Add counts one copy, shard or object.
func (a *Amount) Add(size uint32) {
	a.Pieces++
	a.Bytes += uint64(size)
}

// MuchOf reports whether a is more than one block, and more than a twentieth of total.
// So many leaks suggest that the metadata is not the right one.
func (a Amount) MuchOf(total Amount) bool {
	return a.Bytes > chunk.MaxBlock && (20*a.Pieces > total.Pieces || 20*a.Bytes > total.Bytes)
}

// LeakCollector deletes copies and shards that have no record and can never get one: those that
// arrived after their session's sweep or their block's deletion, or that an interrupted move left.
type LeakCollector struct {
	m    *Worker
	term uint64
	due  int64 // monotonic time

	found   map[chunk.ServerID][]chunk.Info
	foundAt time.Time
}

// leakSearch is a job apart from the loop that calls Pass, in which each pass that is not due succeeds.
var leakSearch = Job{Name: "searching for leaked blocks"}

// Run collects leaks until ctx ends.
func (l *LeakCollector) Run(ctx context.Context) {
	l.m.runWhileLeading(ctx, "deleting leaked blocks", nil, l.Pass)
}

// NewLeakCollector returns a LeakCollector that has found nothing.
func NewLeakCollector(env *Env) *LeakCollector { return &LeakCollector{m: NewWorker(env)} }

// Pass searches, or deletes what the last search found, if that is due.
func (l *LeakCollector) Pass(ctx context.Context) error {
	now := l.m.Clock.Mono()
	if term, _ := l.m.Group.IsLeading(); term != l.term {
		l.term, l.due, l.found = term, now+int64(LeakGrace), nil
		l.m.Failures.Note(leakSearch, now, nil)
	}
	if now < l.due || l.term == 0 {
		return nil
	}
	// Without a cluster incarnation and a term history, nothing proves that this metadata owns the blocks.
	err := l.m.BeginPass(ctx, true)
	pause := LeakGrace
	if err == nil && !l.m.Map.Formation.IsZero() && l.m.Group.ClusterVersion() >= meta.GateOwnership {
		if len(l.found) == 0 {
			err = l.search(ctx)
		} else if !l.m.Cluster.OldestHold(l.m.Clock.Now()).Before(l.foundAt) {
			err = l.deleteFound(ctx)
		}
		if err == nil && len(l.found) == 0 {
			pause = LeakInterval
		}
	}
	l.due = l.m.Clock.Mono() + int64(pause)
	l.m.Failures.Note(leakSearch, now, err)
	return err
}

func (l *LeakCollector) search(ctx context.Context) error {
	var stored, leaked Amount
	found := map[chunk.ServerID][]chunk.Info{}
	for _, s := range l.m.Map.ChunkServers {
		err := l.eachPage(ctx, s.ID, func(page []chunk.Info) error {
			for _, b := range page {
				stored.Add(b.Len)
			}
			leaks, err := l.unaccounted(ctx, s.ID, page)
			for _, b := range leaks {
				leaked.Add(b.Len)
				if len(found[s.ID]) < maxLeaks {
					found[s.ID] = append(found[s.ID], b)
				}
			}
			return err
		})
		if err != nil && !Away(err) {
			return err
		}
	}
	if leaked.MuchOf(stored) {
		l.m.Log.Warn("too many blocks are unknown to delete them automatically", "group", l.m.ID,
			"copies", leaked.Pieces, "bytes", leaked.Bytes, "hint", "run `agentdrive fsck`")
		return nil
	}
	l.found, l.foundAt = found, l.m.Clock.Now()
	return nil
}

// eachPage lists what a server stores for the group, as background work. It asks as for a
// deletion, so that every server has vouched for the metadata before any deletes.
func (l *LeakCollector) eachPage(ctx context.Context, server chunk.ServerID, fn func([]chunk.Info) error) error {
	task := pace.Background.Begin(nil)
	for after := (chunk.BlockID{}); ; {
		var page []chunk.Info
		err := l.m.askToDelete(ctx, server, func(ctx context.Context, c *chunkclient.Client) (err error) {
			page, err = c.List(ctx, l.m.Grant(chunk.RightRead), nil, after, chunk.MaxPerCall)
			return err
		})
		if err != nil || len(page) == 0 {
			return err
		}
		after = page[len(page)-1].ID
		own, err := l.answeredFor(page)
		if err != nil {
			return err
		}
		if err := fn(own); err != nil || len(page) < chunk.MaxPerCall {
			return err
		}
		if err := task.RestInScan(ctx); err != nil {
			return err
		}
	}
}

func (l *LeakCollector) answeredFor(pieces []chunk.Info) (own []chunk.Info, err error) {
	err = l.m.Read(func(v kv.View) error {
		for _, b := range pieces {
			if ok, err := state.AnswersFor(v, l.m.ID, b.Owner); err != nil {
				return err
			} else if ok {
				own = append(own, b)
			}
		}
		return nil
	})
	return own, err
}

// unaccounted returns the pieces for which the latest state has no record, session, reservation,
// conversion or restore.
func (l *LeakCollector) unaccounted(ctx context.Context, server chunk.ServerID, pieces []chunk.Info) (leaks []chunk.Info, err error) {
	if err := l.m.Group.Confirm(ctx, l.term); err != nil {
		return nil, err
	}
	err = l.m.readToDelete(func(v kv.View) error {
		for _, b := range pieces {
			known, err := tree.PieceKnown(v, server, b.ID)
			if !known && err == nil {
				known, err = state.BlockPending(v, b)
			}
			if err != nil {
				return err
			}
			if !known {
				leaks = append(leaks, b)
			}
		}
		return nil
	})
	return leaks, err
}

// deleteFound checks the leaks again, and deletes them. The next search finds what it leaves.
func (l *LeakCollector) deleteFound(ctx context.Context) error {
	found := l.found
	l.found = nil
	var all []chunk.BlockID
	for _, pieces := range found {
		all = append(all, idsOf(pieces)...)
	}
	if err := l.m.Read(func(v kv.View) error { return tree.CheckNoLostRecords(v, all, ctx.Err) }); err != nil {
		return err
	}
	var failed []error
	for server, pieces := range found {
		for page := range slices.Chunk(pieces, chunk.MaxPerCall) {
			err := l.m.askToDelete(ctx, server, func(ctx context.Context, c *chunkclient.Client) error {
				leaks, err := l.unaccounted(ctx, server, page)
				if err != nil || len(leaks) == 0 {
					return err
				}
				l.m.Log.Info("deleting leaked blocks", "group", l.m.ID, "chunkserver", server, "copies", len(leaks))
				return c.Delete(ctx, l.m.Grant(chunk.RightDelete), idsOf(leaks))
			})
			if err != nil {
				failed = append(failed, err)
				break
			}
		}
	}
	return ignoring(errors.Join(failed...), Away)
}

func idsOf(pieces []chunk.Info) (ids []chunk.BlockID) {
	for _, b := range pieces {
		ids = append(ids, b.ID)
	}
	return ids
}

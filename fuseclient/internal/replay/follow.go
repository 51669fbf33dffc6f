//go:build linux

package replay

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"time"

	"agentdrive/fuseclient/internal/watchset"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

const (
	// eventBatchPause lets the changes of a busy drive accumulate.
	eventBatchPause = 20 * time.Millisecond
	// eventCallTimeout ends a call to a leader that hangs. A leader that works answers within 5 s.
	eventCallTimeout = 8 * time.Second
	eventRetryPause  = time.Second
)

// follower asks the servers for changes while a program watches the mount, and has them replayed.
type follower struct {
	*Replayer

	cursor fsevents.Cursor
	// since is the time up to which the changes have been replayed.
	since time.Time
	// seen holds the watched directories as the programs should know them.
	seen *watchset.Set
	// listed says that seen holds all that was watched when the channels of changes were last read.
	listed bool
	// dirAdded is that of Entries.Dirs. It is nil while all programs can be examined.
	dirAdded <-chan struct{}
	open     watchset.OpenFiles
	// behind is a time since which changes may have been missed, or zero.
	behind time.Time
	warned bool
	// nextAnnounce is the earliest time for announceDirs.
	nextAnnounce time.Time
}

// Run raises events whenever a program watches the mount, until ctx ends. names and open are from an earlier daemon's Journal.
func (r *Replayer) Run(ctx context.Context, names []watchset.Name, open watchset.OpenFiles) {
	var f *follower
	for ctx.Err() == nil {
		w := r.Watches.Watches()
		if !w.Any() {
			if f != nil {
				f.end()
			}
			f = nil
			select {
			case <-r.Watches.Changed():
			case <-ctx.Done():
			}
			continue
		}
		if f == nil {
			f = &follower{Replayer: r, since: w.Since, seen: watchset.New(r.Journal, names), open: open}
			names, open = nil, watchset.OpenFiles{}
		}
		r.Journal.RecordProgress(cmp.Or(f.behind, f.since), w.Hidden)
		pause := f.pauseAfter(ctx, f.round(ctx))
		select {
		case <-time.After(pause):
		case <-r.rounds.roundWanted():
		case <-ctx.Done():
		}
	}
}

// end removes the records for the next daemon, after the last watch has ended.
func (f *follower) end() {
	f.rounds.stop()
	f.seen.Clear()
	clear(f.newDirs.unannounced)
	f.Journal.RecordOpen(watchset.OpenFiles{})
	f.Journal.RecordProgress(time.Time{}, false)
}

func (f *follower) pauseAfter(ctx context.Context, err error) time.Duration {
	if err == nil {
		f.warned = false
		return eventBatchPause
	}
	if !f.warned && ctx.Err() == nil && !errs.Is(err, errs.Unavailable) { // the session reports an outage
		f.Gaps.Log.Warn("fuse: cannot raise inotify events for other mounts' changes; will retry", "err", err)
		f.warned = true
	}
	return eventRetryPause
}

// round is a step, after which the changes that have waited for it go on.
func (f *follower) round(ctx context.Context) error {
	done := f.rounds.beginRound()
	if done != nil {
		defer close(done)
	}
	err := f.step(ctx, done != nil)
	if err != nil {
		f.rounds.stop()
	}
	return err
}

// step replays the next changes, and takes note of new watches. With flush, those include all changes that other mounts have finished.
func (f *follower) step(ctx context.Context, flush bool) error {
	start := time.Now()
	reply, err := f.await(ctx, flush)
	if err != nil {
		return err
	}
	if reply != nil && reply.Cursor.Index != 0 {
		f.rounds.setFollowing(true)
		missed := reply.Missed
		events, open := f.open.Follow(reply)
		if slices.ContainsFunc(events, func(e fsevents.Event) bool { return f.concernsKernel(&e) }) {
			f.Watches.NoteRequest(uint32(os.Getpid())) // so that the end of the last watch is noticed
			done, failed, err := f.replayEvents(ctx, events)
			if err != nil {
				return err
			}
			f.seen.Postpone(failed)
			events, missed = done, missed || len(failed) > 0 // the comparison then finds those
		}
		f.seen.Apply(f.Root(), events)
		if missed && f.behind.IsZero() {
			f.behind = f.since
		}
		f.cursor, f.since, f.open = reply.Cursor, start, open
		f.Journal.RecordOpen(open)
	}
	if f.cursor.Index == 0 { // a merge is being applied; an inspection would take its changes as known
		return nil
	}
	if !f.behind.IsZero() {
		return f.catchUp(ctx)
	}
	if err := f.listWatched(ctx); err != nil {
		return err
	}
	return f.announceDirs(ctx)
}

// await returns the next changes, or nil if the watches change or a flush is wanted first.
func (f *follower) await(ctx context.Context, flush bool) (*fsevents.Reply, error) {
	callCtx, cancel := context.WithTimeout(ctx, eventCallTimeout)
	defer cancel()
	changed, dirAdded := f.Watches.Changed(), f.dirAdded
	if flush || f.cursor.Index == 0 || !f.behind.IsZero() {
		changed, dirAdded = nil, nil
	}
	type result struct {
		reply *fsevents.Reply
		err   error
	}
	done := make(chan result, 1)
	call := fsevents.Call{Cursor: f.cursor, Age: time.Since(f.since)}
	call.Open, call.Wait = f.open.Question()
	wanted := f.rounds.roundWanted()
	if flush {
		call.Flush, call.Wait, wanted = true, time.Millisecond, nil // an older leader knows only Wait
	}
	go func() {
		reply, err := f.Source.Events(callCtx, call)
		done <- result{reply, err}
	}()
	for len(done) == 0 {
		select {
		case r := <-done:
			return r.reply, r.err
		case <-wanted:
			return nil, nil
		case <-changed:
			f.listed = false
			return nil, nil
		case <-dirAdded: // the call goes on, because a program that walks a large tree would end every call
			f.listed = false
			if err := f.listWatched(ctx); err != nil {
				return nil, err
			}
			_ = retry.Sleep(ctx, eventBatchPause) // the call ends with ctx
		}
	}
	r := <-done
	return r.reply, r.err
}

// watched returns the inodes whose entries must be known. If a program cannot be examined, it may
// watch any directory that the kernel has.
func (f *follower) watched() []meta.Ino {
	w := f.Watches.Watches()
	nodes := slices.Collect(maps.Keys(w.Inodes))
	if w.Hidden {
		var dirs []uint64
		dirs, f.dirAdded = f.Entries.Dirs()
		nodes = append(append(nodes, dirs...), uint64(f.Root()))
	}
	return inodesOf(nodes)
}

func inodesOf(nodes []uint64) (inodes []meta.Ino) {
	for _, node := range nodes {
		if node&AliasBit == 0 {
			inodes = append(inodes, meta.Ino(node))
		}
	}
	return inodes
}

func (f *follower) reader(ctx context.Context) watchset.Reader {
	return func(call fsevents.InspectCall) (*fsevents.InspectReply, error) {
		ctx, cancel := context.WithTimeout(ctx, eventCallTimeout)
		defer cancel()
		return f.Source.Inspect(ctx, call)
	}
}

// listWatched reads the newly watched inodes from the servers.
func (f *follower) listWatched(ctx context.Context) error {
	select {
	case <-f.Watches.Changed():
	case <-f.dirAdded:
	default:
		if f.listed {
			return nil
		}
	}
	err := f.seen.Watch(f.watched(), f.reader(ctx))
	f.listed = err == nil
	return err
}

// catchUp reads all that may be watched, and replays the differences.
func (f *follower) catchUp(ctx context.Context) error {
	f.Watches.Refresh(ctx) // a watch that is found later would miss these differences
	missed := watchset.Missed{Since: f.behind, Root: f.Root(), Watched: f.watched()}
	if f.Watches.Watches().Hidden {
		missed.MaybeWatched = inodesOf(f.Entries.Nodes())
	}
	unlisted, err := f.seen.CatchUp(missed, f.reader(ctx), func(events []fsevents.Event) error { return f.replayMissed(ctx, events) })
	if err != nil {
		return err
	}
	if len(unlisted) > 0 {
		f.Gaps.Warn(gapUnlisted, unlisted[0])
	}
	f.behind = time.Time{}
	return nil
}

// replayMissed replays the differences that a comparison has found.
func (f *follower) replayMissed(ctx context.Context, events []fsevents.Event) error {
	events, open, err := f.open.FollowMissed(events, func(files []fsevents.OpenFile) ([]fsevents.OpenFile, error) {
		ctx, cancel := context.WithTimeout(ctx, eventCallTimeout)
		defer cancel()
		reply, err := f.Source.Events(ctx, fsevents.Call{Open: files})
		if err != nil {
			return nil, err
		}
		return reply.Open, nil
	})
	if err == nil {
		_, _, err = f.replayEvents(ctx, events)
	}
	if err == nil {
		f.open = open
		f.Journal.RecordOpen(open)
	}
	return err
}

//go:build linux

package kernel

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"time"

	"agentdrive/fuseclient/internal/watchers"
	"agentdrive/fuseclient/internal/watchset"
	"agentdrive/internal/errs"
	"agentdrive/internal/retry"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// EventSource is a Backend that can tell what other mounts have changed: see Config.Events.
type EventSource interface {
	Events(context.Context, fsevents.Call) (*fsevents.Reply, error)
	Inspect(context.Context, fsevents.InspectCall) (*fsevents.InspectReply, error)
}

const (
	// eventBatchPause lets the changes of a busy drive accumulate.
	eventBatchPause = 20 * time.Millisecond
	// eventCallTimeout ends a call to a leader that hangs. A leader that works answers within 5 s.
	eventCallTimeout = 8 * time.Second
	eventRetryPause  = time.Second
)

// follower asks the servers for changes while a program watches the mount, and has them replayed.
type follower struct {
	c      *conn
	source EventSource

	cursor fsevents.Cursor
	// since is the time up to which the changes have been replayed.
	since time.Time
	// seen holds the watched directories as the programs should know them.
	seen *watchset.Set
	// listed says that seen holds all that was watched when the channels of changes were last read.
	listed bool
	// dirAdded is that of nodeTable.followDirs. It is nil while all programs can be examined.
	dirAdded <-chan struct{}
	open     watchset.OpenFiles
	// behind is a time since which changes may have been missed, or zero.
	behind time.Time
	warned bool
	// nextAnnounce is the earliest time for announceDirs.
	nextAnnounce time.Time
}

// startEvents is called before the first request is read.
func (m *Mount) startEvents() {
	c := m.conn
	c.expireReplayers()
	source, ok := c.backend.(EventSource)
	if !m.cfg.Events || !ok {
		return
	}
	if m.inside {
		c.warnOfGap(gapOldKernel, nil)
		return
	}
	if m.cfg.Mode == meta.ReadOnly && !m.direct && !m.detached {
		c.warnOfGap(gapReadOnly, nil)
		return
	}
	c.watches, c.eventOrder = watchers.Follow(m.dev, c.inheritedEvents.since), newEventOrder(c)
	// A hidden program may wait for an event before it makes a request. Only its sandbox can reach a detached mount.
	if c.inheritedEvents.hidden || !m.detached && watchers.ServesHiddenUsers(m.dev, m.cfg.AllowOther) {
		c.watches.NoteRequest(0)
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-c.ended
		cancel()
	}()
	c.goNotify(func() {
		defer c.watches.Close()
		c.followWhileWatched(ctx, source)
	})
}

func (c *conn) followWhileWatched(ctx context.Context, source EventSource) {
	var f *follower
	for ctx.Err() == nil {
		w := c.watches.Watches()
		if !w.Any() {
			if f != nil {
				f.end()
			}
			f = nil
			select {
			case <-c.watches.Changed():
			case <-ctx.Done():
			}
			continue
		}
		if f == nil {
			seen := watchset.New(savedNames{c.saved}, c.inheritedEvents.names)
			f = &follower{c: c, source: source, since: w.Since, seen: seen, open: c.inheritedEvents.open}
			c.inheritedEvents = inheritedEvents{}
		}
		if w.Hidden {
			c.saved.put(hiddenUserKey, 0)
		}
		c.saved.put(replayedUntilKey, uint64(cmp.Or(f.behind, f.since).UnixNano()))
		pause := f.pauseAfter(f.round(ctx))
		select {
		case <-time.After(pause):
		case <-c.eventOrder.roundWanted():
		case <-ctx.Done():
		}
	}
}

// end removes the records for the next daemon, after the last watch has ended.
func (f *follower) end() {
	f.c.eventOrder.stop()
	f.seen.Clear()
	clear(f.c.newDirs.unannounced)
	f.c.saved.remove(openFilesKey)
	f.c.saved.remove(replayedUntilKey)
}

func (f *follower) pauseAfter(err error) time.Duration {
	if err == nil {
		f.warned = false
		return eventBatchPause
	}
	if !f.warned && !f.c.isDead() && !errs.Is(err, errs.Unavailable) { // the session reports an outage
		f.c.log.Warn("fuse: cannot raise inotify events for other mounts' changes; will retry", "err", err)
		f.warned = true
	}
	return eventRetryPause
}

// round is a step, after which the changes that have waited for it go on.
func (f *follower) round(ctx context.Context) error {
	order := f.c.eventOrder
	done := order.beginRound()
	if done != nil {
		defer close(done)
	}
	err := f.step(ctx, done != nil)
	if err != nil {
		order.stop()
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
		f.c.eventOrder.setFollowing(true)
		missed := reply.Missed
		events, open := f.open.Follow(reply)
		if slices.ContainsFunc(events, func(e fsevents.Event) bool { return f.c.concernsKernel(&e) }) {
			f.c.watches.NoteRequest(uint32(os.Getpid())) // so that the end of the last watch is noticed
			done, err := f.c.replayEvents(events)
			if err != nil {
				return err
			}
			events, missed = done, missed || len(done) < len(events) // the comparison then finds the others
		}
		f.seen.Apply(f.c.root(), events)
		if missed && f.behind.IsZero() {
			f.behind = f.since
		}
		f.cursor, f.since, f.open = reply.Cursor, start, open
		f.c.saved.openFiles(open)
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
	changed, dirAdded := f.c.watches.Changed(), f.dirAdded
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
	wanted := f.c.eventOrder.roundWanted()
	if flush {
		call.Flush, call.Wait, wanted = true, time.Millisecond, nil // an older leader knows only Wait
	}
	go func() {
		reply, err := f.source.Events(callCtx, call)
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
	w := f.c.watches.Watches()
	nodes := slices.Collect(maps.Keys(w.Inodes))
	if w.Hidden {
		var dirs []uint64
		dirs, f.dirAdded = f.c.nodes.followDirs()
		nodes = append(append(nodes, dirs...), uint64(f.c.root()))
	}
	return inodesOf(nodes)
}

func inodesOf(nodes []uint64) (inodes []meta.Ino) {
	for _, node := range nodes {
		if node&aliasBit == 0 {
			inodes = append(inodes, meta.Ino(node))
		}
	}
	return inodes
}

func (f *follower) reader(ctx context.Context) watchset.Reader {
	return func(call fsevents.InspectCall) (*fsevents.InspectReply, error) {
		ctx, cancel := context.WithTimeout(ctx, eventCallTimeout)
		defer cancel()
		return f.source.Inspect(ctx, call)
	}
}

// listWatched reads the newly watched inodes from the servers.
func (f *follower) listWatched(ctx context.Context) error {
	select {
	case <-f.c.watches.Changed():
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
	f.c.watches.Refresh(ctx) // a watch that is found later would miss these differences
	missed := watchset.Missed{Since: f.behind, Root: f.c.root(), Watched: f.watched()}
	if f.c.watches.Watches().Hidden {
		missed.MaybeWatched = inodesOf(f.c.nodes.ids())
	}
	unlisted, err := f.seen.CatchUp(missed, f.reader(ctx), func(events []fsevents.Event) error { return f.replayMissed(ctx, events) })
	if err != nil {
		return err
	}
	if len(unlisted) > 0 {
		f.c.warnOfGap(gapUnlisted, unlisted[0])
	}
	f.behind = time.Time{}
	return nil
}

// replayMissed replays the differences that a comparison has found.
func (f *follower) replayMissed(ctx context.Context, events []fsevents.Event) error {
	events, open, err := f.open.FollowMissed(events, func(files []fsevents.OpenFile) ([]fsevents.OpenFile, error) {
		ctx, cancel := context.WithTimeout(ctx, eventCallTimeout)
		defer cancel()
		reply, err := f.source.Events(ctx, fsevents.Call{Open: files})
		if err != nil {
			return nil, err
		}
		return reply.Open, nil
	})
	if err == nil {
		_, err = f.c.replayEvents(events)
	}
	if err == nil {
		f.open = open
		f.c.saved.openFiles(open)
	}
	return err
}

package server

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/internal/recent"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// eventService answers the calls with which mounts raise inotify events. What a replica has applied is
// committed whoever leads now, so the calls need no confirmation of leadership.
type eventService struct{ replicas *replicaSet }

// checkObserver refuses a call whose token does not allow it to read below its root.
func checkObserver(v kv.View, g *guard, o *fsevents.Observer) error {
	k, err := g.checkCaller(v, o.Drive, o.Token, meta.ReadOnly)
	if err != nil || k.Path == "/" {
		return err
	}
	d, err := state.LoadDrive(v, o.Drive)
	if err != nil {
		return err
	}
	top, err := d.Space().ResolvePath(v, k.Path)
	if err != nil {
		return err
	}
	if inside, _ := d.Space().InSubtree(v, top.Ino, o.Root); !inside { // one answer for all, so that the token cannot probe for inodes
		return errs.E("events", errs.Refused, "the mount's root is not in the token's subtree", nil)
	}
	return nil
}

func (s *eventService) events(ctx context.Context, q *fsevents.Call) (*fsevents.Reply, error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	if q.Flush {
		if err := flushOthers(ctx, h, &q.Observer); err != nil {
			return nil, err
		}
		q.Wait = 0 // the mount sets it for leaders that ignore Flush
	}
	reply, err := awaitEvents(ctx, h, q)
	if err == nil && len(reply.Open) > 0 {
		reply.Open = unfinished(ctx, h, &q.Observer, reply)
	}
	return reply, err
}

const (
	// writerTimeout is how long events wait for their writer to say whether it has closed the files.
	writerTimeout = 500 * time.Millisecond
	// flushTimeout is how long they wait for the changes that other mounts have buffered.
	flushTimeout = 3 * time.Second
)

// flushOthers waits until the other mounts of a drive have published their changes. It recalls nothing.
func flushOthers(ctx context.Context, h *host, o *fsevents.Observer) error {
	if err := h.view(func(v kv.View) error { return checkObserver(v, h.guard, o) }); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	_, err := h.findUsers(ctx, core.FindUsers{Drive: o.Drive, Except: o.Session, Flags: meta.AskAfterPublish})
	if errs.Is(err, errs.Timeout) { // a mount that hangs must not hold back the events of the others
		return nil
	}
	return err
}

// unfinished returns those of a reply's written files whose close must not be reported yet. Their writer has
// them open, or has data for them that is not among the reply's events.
func unfinished(ctx context.Context, h *host, o *fsevents.Observer, reply *fsevents.Reply) []fsevents.OpenFile {
	open := map[fsevents.OpenFile]bool{}
	for _, f := range stillOpen(ctx, h, o, reply.Open) {
		open[f] = true
	}
	written := map[meta.Ino]bool{}
	for _, f := range reply.Open {
		written[f.Ino] = true
	}
	// The writer may have finished between the events and its answer.
	later, _ := h.changes.After(o.Drive, recent.Position{Index: reply.Cursor.Index}, math.MaxUint64) // the next call reports a gap
	for _, c := range later {
		if c.Kind == fsevents.Written && c.Session != o.Session && written[c.File.Ino] {
			open[fsevents.OpenFile{Ino: c.File.Ino, Session: c.Session}] = true
		}
	}
	return slices.Collect(maps.Keys(open))[:min(len(open), fsevents.MaxOpen)]
}

// stillOpen returns the files that their writers have open or have not published. That asks the writers, but recalls nothing.
func stillOpen(ctx context.Context, h *host, o *fsevents.Observer, files []fsevents.OpenFile) (open []fsevents.OpenFile) {
	ctx, cancel := context.WithTimeout(ctx, writerTimeout)
	defer cancel()
	find := core.FindUsers{Drive: o.Drive, Sessions: map[meta.SessionID]bool{}, Except: o.Session, Flags: meta.AskUnpublished}
	for _, f := range files {
		find.Files, find.Sessions[f.Session] = append(find.Files, f.Ino), true
	}
	slices.Sort(find.Files)
	find.Files = slices.Compact(find.Files)
	users, err := h.findUsers(ctx, find)
	if err != nil {
		return files // the next call asks again
	}
	for _, u := range users {
		if u.Kind == meta.UseWriting {
			open = append(open, fsevents.OpenFile{Ino: u.Ino, Session: u.Session})
		}
	}
	return open
}

func awaitEvents(ctx context.Context, h *host, q *fsevents.Call) (reply *fsevents.Reply, err error) {
	now, first := h.clock.Now().UnixNano(), q.Cursor.Index == 0
	wait, cancel := context.WithTimeout(ctx, min(cmp.Or(q.Wait, watchLimit), watchLimit))
	defer cancel()
	var needed uint64
	if q.Cursor.Group == h.id {
		needed = q.Cursor.Index // a new leader may not have applied as much yet
	}
	for {
		latest, changed := h.changes.Watch(q.Drive)
		_ = h.group.WaitApplied(wait, max(needed, latest)) // otherwise the reply is about what has been applied
		err = h.viewAt(func(v kv.View, applied uint64) (err error) {
			needed = applied
			if err = checkObserver(v, h.guard, &q.Observer); err == nil {
				reply, err = h.machine.ReadEvents(v, applied, q, now, &h.feed.places)
			}
			return err
		})
		merging := err == nil && reply.Cursor.Index == 0
		switch {
		case merging && wait.Err() == nil:
			needed++
			continue
		case merging:
			return &fsevents.Reply{}, nil
		case err != nil || first || q.Flush || reply.Missed || len(reply.Events) > 0:
			return reply, err
		}
		q.Cursor = reply.Cursor
		select {
		case <-changed:
		case <-wait.Done():
			return reply, nil
		}
	}
}

func (s *eventService) inspect(_ context.Context, q *fsevents.InspectCall) (*fsevents.InspectReply, error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	return read(h.view, func(v kv.View) (*fsevents.InspectReply, error) {
		if err := checkObserver(v, h.guard, &q.Observer); err != nil {
			return nil, err
		}
		reply, err := state.Inspect(v, q, &h.feed.places)
		if err == nil {
			reply.Now = h.clock.Now().UnixNano()
		}
		return reply, err
	})
}

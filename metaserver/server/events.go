package server

import (
	"context"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// eventService answers the calls with which mounts raise inotify events. What a replica has applied is
// committed whoever leads now, so the calls need no confirmation of leadership.
type eventService struct{ replicas *replicaSet }

// checkObserver refuses a call whose token does not allow it to read below its root.
func checkObserver(v kv.View, g *guard, o *meta.Observer) error {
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

func (s *eventService) events(ctx context.Context, q *meta.EventsCall) (reply *meta.EventsReply, err error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	now, first := h.clock.Now().UnixNano(), q.Cursor.Index == 0
	wait, cancel := context.WithTimeout(ctx, watchLimit)
	defer cancel()
	var needed uint64
	if q.Cursor.Group == h.id {
		needed = q.Cursor.Index // a new leader may not have applied as much yet
	}
	for {
		latest, changed := h.machine.WatchDrive(q.Drive)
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
			return &meta.EventsReply{Cursor: q.Cursor}, nil
		case err != nil || first || reply.Missed || len(reply.Events) > 0:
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

func (s *eventService) inspect(_ context.Context, q *meta.InspectCall) (*meta.InspectReply, error) {
	h, err := s.replicas.led(q.Group)
	if err != nil {
		return nil, err
	}
	return read(h.view, func(v kv.View) (*meta.InspectReply, error) {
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

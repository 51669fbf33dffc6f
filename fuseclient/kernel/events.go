//go:build linux

package kernel

import (
	"context"
	"sync"
	"sync/atomic"

	"agentdrive/fuseclient/internal/replay"
	"agentdrive/fuseclient/internal/watchers"
	"agentdrive/metaserver/fsevents"
	"agentdrive/metaserver/meta"
)

// EventSource is a Backend that can tell what other mounts have changed: see Config.Events.
type EventSource interface {
	Events(context.Context, fsevents.Call) (*fsevents.Reply, error)
	Inspect(context.Context, fsevents.InspectCall) (*fsevents.InspectReply, error)
}

// events connects a connection with package replay.
type events struct {
	c         *conn
	gaps      replay.Gaps
	inherited inheritedEvents

	// These are nil without Config.Events.
	replayer *replay.Replayer
	watches  *watchers.Mount
	order    *eventOrder

	replaying     sync.Mutex    // held during a replay
	replayThread  atomic.Uint32 // whose requests the stage answers, or 0
	recognised    atomic.Bool   // a request of that thread has arrived
	deadReplayers deadReplayers
}

// startEvents is called before the first request is read.
func (m *Mount) startEvents() {
	c, e := m.conn, m.conn.events
	e.expireReplayers()
	source, ok := c.backend.(EventSource)
	if !m.cfg.Events || !ok {
		return
	}
	if m.inside {
		e.gaps.Warn(replay.GapOldKernel, nil)
		return
	}
	if m.cfg.Mode == meta.ReadOnly && !m.direct && !m.detached {
		e.gaps.Warn(replay.GapReadOnly, nil)
		return
	}
	e.watches = watchers.Follow(m.dev, e.inherited.since)
	e.replayer = replay.New(replay.Config{
		Root: c.root, Source: source, Entries: cachedEntries{c}, Users: entryUsers{c}, Journal: replayJournal{c.saved},
		Watches: e.watches, Gaps: &e.gaps, OnThread: e.onReplayThread,
	})
	e.order = newEventOrder(c, e.replayer.Rounds())
	if !e.inherited.since.IsZero() {
		e.order.tookOverAt = coarseNow()
	}
	// A hidden program may wait for an event before it makes a request. Only its sandbox can reach a detached mount.
	if e.inherited.hidden || !m.detached && watchers.ServesHiddenUsers(m.dev, m.cfg.AllowOther) {
		e.watches.NoteRequest(0)
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-c.ended
		cancel()
	}()
	c.goNotify(func() {
		defer e.watches.Close()
		names, open := e.inherited.names, e.inherited.open
		e.inherited = inheritedEvents{}
		e.replayer.Run(ctx, names, open)
	})
}

// EventWarnings says which inotify events the mount has been unable to raise, and what to do about it. It is "" if there are none.
func (m *Mount) EventWarnings() string { return m.conn.events.gaps.Lasting() }

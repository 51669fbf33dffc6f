package server

import (
	"cmp"
	"errors"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/tenants"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// gate connects a group's tenants.Scheduler to its core, its state and the clock.
type gate struct {
	replica *replica
	streams *streamSet
	mail    *mailbox[core.Event] // of the core
	ttl     time.Duration
	changed chan struct{}      // see maintenance.Tenants
	floods  chan tenants.Flood // for floodExchange.report

	timer       clock.Timer   // owned by host.run
	timerAt     time.Duration // owned by host.run
	refreshedAt time.Duration // owned by the caller of Refresh

	loading   sync.Mutex // orders the calls of loadLimits; before mu
	mu        sync.Mutex // guards scheduler; leaf
	scheduler *tenants.Scheduler
}

// gateTick only wakes host.run.
type gateTick struct{ core.Tick }

func newGate(r *replica, streams *streamSet, mail *mailbox[core.Event], ttl time.Duration) *gate {
	return &gate{
		replica: r, streams: streams, mail: mail, ttl: ttl,
		changed: make(chan struct{}, 1), floods: make(chan tenants.Flood, 1), scheduler: tenants.New(ttl),
	}
}

func (g *gate) now() time.Duration { return time.Duration(g.replica.clock.Mono()) }

func (g *gate) with(fn func(*tenants.Scheduler)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	fn(g.scheduler)
}

// admits reports whether the core may have an event now.
func (g *gate) admits(ev core.Event) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch ev := ev.(type) {
	case core.StreamFrame:
		return g.scheduler.Receive(g.now(), ev.Stream, ev.Frame)
	case core.StreamClosed:
		g.scheduler.Detach(ev.Stream)
	case core.LostLeadership:
		g.scheduler = tenants.New(g.ttl)
	case gateTick:
		g.timerAt = 0
		return false
	}
	return true
}

// sends reports whether a frame of the core goes to its client.
func (g *gate) sends(ef core.Send) bool {
	if w, ok := ef.Frame.(*meta.Welcome); ok {
		g.attach(ef.Stream, w)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.scheduler.Send(g.now(), ef.Stream, ef.Frame)
}

func (g *gate) attach(stream core.StreamID, w *meta.Welcome) {
	m := tenants.Mount{Session: w.Session, Drive: meta.DriveID(w.Grant.Owner.Drive), Untrusted: !g.streams.trusts(stream)}
	err := g.replica.view(func(v kv.View) error {
		session, err := state.FindSession(v, m.Session)
		if err != nil {
			return err
		}
		drive, err := state.LoadDrive(v, m.Drive)
		if err != nil {
			return err
		}
		m.Client, m.Workload, m.DriveName = session.Client, session.Token.Labels[meta.LabelWorkload], drive.Name
		m.Path = cmp.Or(session.Path, "/")
		m.Limits, err = state.LimitsOf(v, m.Drive)
		return err
	})
	if err != nil { // the session or the replica has just ended
		g.replica.stopIfUnreadable(err)
		return
	}
	g.with(func(s *tenants.Scheduler) { s.Attach(g.now(), stream, m) })
	if m.Limits.MaxBandwidth > 0 {
		g.tellChunkServers()
	}
}

// advance passes the frames whose time has come to the core. Only host.run calls it.
func (g *gate) advance(step func(core.Event)) {
	var out tenants.Output
	for again := true; again; again = len(out.Frames)+len(out.Overflow) > 0 {
		g.with(func(s *tenants.Scheduler) { out = s.Advance(g.now()) })
		for _, w := range out.Windows {
			if st := g.streams.get(w.Stream); st != nil {
				st.send(w.Frame) // a failure ends the stream
			}
		}
		if out.Flood != nil && len(g.floods) == 0 {
			g.floods <- *out.Flood
		}
		for _, f := range out.Frames {
			step(f)
		}
		for _, id := range out.Overflow {
			g.streams.end(id)
			g.mail.put(core.StreamClosed{Stream: id})
		}
	}
	if out.Next != tenants.Never && (g.timerAt == 0 || out.Next < g.timerAt) {
		if g.timer != nil {
			g.timer.Stop()
		}
		g.timerAt = out.Next
		g.timer = g.replica.clock.AfterFunc(out.Next-g.now(), func() { g.mail.put(gateTick{}) })
	}
}

func (g *gate) tellChunkServers() {
	select {
	case g.changed <- struct{}{}:
	default:
	}
}

// Changed implements maintenance.Tenants.
func (g *gate) Changed() chan struct{} { return g.changed }

// Allowances implements maintenance.Tenants.
func (g *gate) Allowances(servers int) (list []chunk.Allowance, needed, busy bool) {
	g.with(func(s *tenants.Scheduler) { list, needed, busy = s.Allowances(g.now(), servers) })
	return list, needed, busy
}

// CountReads implements maintenance.Tenants.
func (g *gate) CountReads(reads []chunk.Reads) {
	g.with(func(s *tenants.Scheduler) { s.CountReads(g.now(), reads) })
}

// Pauses implements maintenance.Tenants.
func (g *gate) Pauses() (list []chunk.Pause, inUse bool) {
	g.with(func(s *tenants.Scheduler) { list, inUse = s.Pauses(g.now()) })
	return list, inUse
}

// CountUploads implements maintenance.Tenants.
func (g *gate) CountUploads(blocks []chunk.Info, copies int) {
	g.with(func(s *tenants.Scheduler) { s.CountUploads(g.now(), blocks, copies) })
}

// Refresh implements maintenance.Tenants.
func (g *gate) Refresh() error {
	if g.now() < g.refreshedAt+tenants.SampleInterval {
		return nil
	}
	g.refreshedAt = g.now()
	var unmounted []meta.DriveID
	g.with(func(s *tenants.Scheduler) { unmounted = s.Sample(g.now()) })
	return errors.Join(g.loadLimits(), g.replica.view(func(v kv.View) error {
		for _, id := range unmounted {
			if d, err := state.LoadDrive(v, id); d.Dropped || errs.Is(err, errs.NotExist) {
				g.with(func(s *tenants.Scheduler) { s.Forget(id) })
			}
		}
		return nil
	}))
}

func (g *gate) loadLimits() error {
	g.loading.Lock()
	defer g.loading.Unlock()
	all, err := read(g.replica.view, state.AllLimits)
	if err == nil {
		g.with(func(s *tenants.Scheduler) { s.SetLimits(all) })
		g.mail.put(gateTick{})
	}
	return err
}

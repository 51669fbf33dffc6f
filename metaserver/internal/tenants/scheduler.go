// Package tenants decides when the leader of a group takes up each mount's requests, and
// counts what drives and mounts do. docs/operations/tenants.md describes the behaviour.
//
// A Scheduler stands between the streams and the protocol core. It delays a stream's frames
// but keeps their order, so to the lease protocol it is a slow network. Only Renew, SizeSeen
// and Draining overtake. Block writes are paced here too, by the operations that publish them.
//
// The package has no goroutines, clocks or I/O. Times are monotonic, from any start.
package tenants

import (
	"math"
	"slices"
	"time"

	"agentdrive/internal/pace"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
)

const (
	// Never is the time of an event that is not planned.
	Never time.Duration = math.MaxInt64

	limitBurst = time.Second
	// maxForcedDebt is the debt beyond which the work that recalls force through is free, or overdraft.
	maxForcedDebt = 10 * time.Second
	// drainMargin is the weight that a mount can have buffered beyond its window.
	drainMargin = 64
	// maxHeld bounds the memory of a stream's delayed frames. A correct client stays far below it.
	maxHeld = 64 << 20
)

// Scheduler schedules the mounts of one leader term. It is not safe for concurrent use.
type Scheduler struct {
	grace      time.Duration // how long a rate limit may delay a recall
	mounts     map[core.StreamID]*mount
	drives     map[meta.DriveID]*drive
	limits     map[meta.DriveID]meta.Limits // also of drives that are not mounted
	governor   governor
	neighbours neighbours

	waiting []*drive      // those with delayed frames
	due     time.Duration // nothing can be released before
	out     Output
	sampled [2]time.Duration // see usage.samples
}

// Output is what the caller of Advance must do.
type Output struct {
	Frames   []core.StreamFrame // to pass to the core, in order
	Windows  []core.Send
	Overflow []core.StreamID // to close
	Flood    *Flood          // to pass to NoteFlood of the other groups
	Next     time.Duration   // when to call Advance again, at the latest
}

type drive struct {
	usage
	name       string
	limits     meta.Limits
	ops, bytes pace.Bucket // the rate limits
	share      pace.Bucket // of its heavy mounts
	mounts     []*mount
	waiting    []*mount // those with delayed frames, in round-robin order
	usedAt     time.Duration
	overdraft  overdraft

	// Writes would always be first at the bucket, so they get half of it while block reads wait.
	writes         pace.Bucket
	readsWaitUntil time.Duration
}

// Mount describes a session that has been welcomed.
type Mount struct {
	Session   meta.SessionID
	Workload  string
	Client    meta.ClientInfo
	Drive     meta.DriveID
	DriveName string
	Path      string
	Limits    meta.Limits
	Untrusted bool
}

type mount struct {
	Mount
	usage
	behaviour
	stream  core.StreamID
	drive   *drive
	queue   queue
	logs    []request // unacknowledged, ascending
	ops     map[meta.OpID]request
	recalls []request // unacknowledged, oldest first

	// After a Draining frame, this much weight is exempt from the limits, from drainAt on.
	drainLeft uint64
	drainAt   time.Duration

	takesWindows bool
	coreWindow   uint32
	window       meta.LogWindow // the last one sent
}

// request is a frame that awaits its answer.
type request struct {
	id     uint64 // of a recall, or the last record of a log frame
	at     time.Duration
	ops    uint64
	depth  uint64 // what it adds to behaviour.depth
	commit bool
}

// New returns a Scheduler for sessions with the given lifetime.
func New(ttl time.Duration) *Scheduler {
	return &Scheduler{
		grace: ttl * 2 / 15, due: Never,
		mounts: map[core.StreamID]*mount{}, drives: map[meta.DriveID]*drive{}, limits: map[meta.DriveID]meta.Limits{},
	}
}

// Attach starts to schedule a stream. Until then all its frames pass.
func (s *Scheduler) Attach(now time.Duration, stream core.StreamID, info Mount) {
	d := s.drives[info.Drive]
	if d == nil {
		d = &drive{name: info.DriveName, writes: pace.Bucket{Burst: limitBurst / 4}}
		d.ops.Burst, d.bytes.Burst, d.share.Burst = limitBurst, limitBurst, shareBurst
		s.drives[info.Drive] = d
	}
	m := &mount{Mount: info, stream: stream, drive: d, ops: map[meta.OpID]request{}}
	for _, old := range slices.Clone(d.mounts) {
		if old.Session == info.Session { // the core has closed that stream
			m.usage = old.usage
			s.Detach(old.stream)
		}
	}
	s.mounts[stream], d.mounts, d.usedAt = m, append(d.mounts, m), now
	s.limits[info.Drive] = info.Limits
	s.setLimits(d, info.Limits)
	d.noteSessions(now)
}

// Detach forgets a stream that the core has closed. Its client sends the delayed frames again.
func (s *Scheduler) Detach(stream core.StreamID) {
	m := s.mounts[stream]
	if m == nil {
		return
	}
	delete(s.mounts, stream)
	d := m.drive
	d.mounts, d.waiting = without(d.mounts, m), without(d.waiting, m)
	if len(d.waiting) == 0 {
		s.waiting = without(s.waiting, d)
	}
}

func without[T comparable](list []T, x T) []T {
	return slices.DeleteFunc(list, func(y T) bool { return x == y })
}

// SetLimits replaces the limits of all drives. It keeps the map.
func (s *Scheduler) SetLimits(all map[meta.DriveID]meta.Limits) {
	s.limits = all
	for id, d := range s.drives {
		s.setLimits(d, all[id])
	}
}

func (s *Scheduler) setLimits(d *drive, limits meta.Limits) {
	if d.limits == limits {
		return
	}
	d.limits, d.limitedUntil, s.due = limits, 0, 0
	d.ops.Reset(float64(limits.MaxOps))
	d.bytes.Reset(float64(limits.MaxBandwidth))
	d.writes.Reset(d.bytes.Rate / 2)
	d.overdraft.reset(limits)
	for _, m := range d.mounts {
		m.limitedUntil = 0
		s.updateWindow(m)
	}
}

// updateWindow keeps a slowed mount from buffering more than it can soon send.
func (s *Scheduler) updateWindow(m *mount) {
	records, bytes := uint64(m.coreWindow), uint64(0)
	lower := func(window *uint64, to uint64) {
		if *window == 0 || to < *window {
			*window = min(to, math.MaxInt32)
		}
	}
	if limit := m.drive.limits.MaxOps; limit > 0 {
		lower(&records, max(limit/4, 1))
	}
	if limit := m.drive.limits.MaxBandwidth; limit > 0 {
		lower(&bytes, max(limit/4, meta.MaxInline))
	}
	if m.bounded {
		lower(&records, queueRecords)
	}
	if m.yields {
		lower(&records, yieldRecords)
		lower(&bytes, yieldBytes)
	}
	if w := (meta.LogWindow{Records: uint32(records), Bytes: uint32(bytes)}); w != m.window && m.takesWindows {
		m.window = w
		s.out.Windows = append(s.out.Windows, core.Send{Stream: m.stream, Frame: &w})
	}
}

// Receive reports whether the core may have a client's frame now. If not, Advance returns it later.
func (s *Scheduler) Receive(now time.Duration, stream core.StreamID, f meta.Frame) bool {
	m := s.mounts[stream]
	if m == nil {
		return true
	}
	c := costOf(f)
	switch f := f.(type) {
	case *meta.Renew, *meta.SizeSeen, *meta.UseReport, *meta.LockReport:
		return true
	case *meta.TimeSlices:
		m.takesWindows = true
		s.updateWindow(m)
	case *meta.Draining:
		if now > m.drainAt {
			m.drainAt = now + s.grace
		}
		m.drainLeft, s.due = m.depth+uint64(m.window.Records)+uint64(m.window.Bytes)/bytesPerOp+drainMargin, 0
		return false // the core has no use for it
	case *meta.Close:
		m.queue.closing, s.due = true, 0
	case *meta.Log:
		s.beginLog(now, m, f.First+c.ops-1, c)
	case *meta.Syncs:
		m.appends.reported = *f
		return false
	case *meta.OpFrame:
		if _, repeated := m.ops[f.ID]; !repeated && f.Op.Kind() != meta.KindSetLock { // which may wait for ever
			m.ops[f.ID] = request{at: now, ops: c.ops, depth: c.weight(), commit: !f.Op.Kind().IsRead()}
			m.begin(now, m.ops[f.ID])
		}
	}
	d := m.drive
	if len(m.queue.frames) == 0 {
		if c.ops == 0 || !m.yields && d.limits == (meta.Limits{}) {
			m.admit(now, f, c)
			return true
		}
		if d.waiting = append(d.waiting, m); len(d.waiting) == 1 {
			s.waiting = append(s.waiting, d)
		}
		s.due = min(s.due, s.readyAt(now, m, c))
	}
	if !m.queue.push(f) {
		s.out.Overflow = append(s.out.Overflow, stream)
	}
	return false
}

// Send notes a frame from the core, and reports whether to send it.
func (s *Scheduler) Send(now time.Duration, stream core.StreamID, f meta.Frame) bool {
	m := s.mounts[stream]
	if m == nil {
		return true
	}
	switch f := f.(type) {
	case *meta.LogWindow:
		m.coreWindow = f.Records
		s.updateWindow(m)
		return false
	case *meta.LogAck:
		for ; len(m.logs) > 0 && m.logs[0].id <= f.Seq; m.logs = m.logs[1:] {
			s.finish(now, m, m.logs[0])
		}
	case *meta.Reply:
		if r, ok := m.ops[f.ID]; ok {
			delete(m.ops, f.ID)
			// The wait for a recall says nothing about the group's load.
			r.commit = r.commit && m.drive.recalledAt < r.at
			s.finish(now, m, r)
		}
		if n := inlineBytes(f.Outcome.Result); n > 0 {
			m.count(Counters{Read: n})
			m.drive.bytes.Charge(now, n)
		}
	case *meta.Recall:
		m.recalls = append(m.recalls, request{id: f.ID, at: now})
		m.recalledAt, m.drive.recalledAt = now, now
		m.count(Counters{Recalls: uint64(len(f.Items))})
		if len(m.queue.frames) > 0 {
			s.due = 0
		}
	}
	return true
}

// admit charges a frame that goes to the core.
func (m *mount) admit(now time.Duration, f meta.Frame, c cost) {
	if ack, ok := f.(*meta.Ack); ok {
		m.recalls = slices.DeleteFunc(m.recalls, func(r request) bool { return r.id == ack.Recall })
	}
	d := m.drive
	m.count(Counters{Ops: c.ops, Written: c.written})
	m.work += c.weight()
	m.drainLeft -= min(m.drainLeft, c.weight())
	var free excess
	if d.ops.Debt(now) < maxForcedDebt {
		d.ops.Charge(now, c.ops)
	} else {
		free.ops = float64(c.ops)
	}
	if d.bytes.Debt(now) < maxForcedDebt {
		d.bytes.Charge(now, c.written)
		if now < d.readsWaitUntil {
			d.writes.Charge(now, c.written)
		}
	} else {
		free.bytes = float64(c.written)
	}
	if m.Untrusted {
		d.overdraw(now, m.Session, free)
	}
	if m.yields {
		d.share.Charge(now, c.weight())
		d.share.ReadyAt = min(d.share.ReadyAt, now+maxYield)
	}
}

// exemptible reports whether recalls and unmounts may exempt the mount from the limits.
func (m *mount) exemptible(now time.Duration) bool {
	return !m.Untrusted || !m.drive.overdraft.cutsOff(now, m.Session)
}

// readyAt returns when a mount may do work of the given cost, and notes why it waits.
func (s *Scheduler) readyAt(now time.Duration, m *mount, c cost) time.Duration {
	d, exemptible := m.drive, m.exemptible(now)
	if c.ops == 0 || m.queue.closing && exemptible {
		return 0
	}
	at, reason := d.ops.ReadyAt, meta.SlowedByLimit
	if c.written > 0 || c.readsData {
		at = max(at, d.bytes.ReadyAt)
	}
	if c.written > 0 && now < d.readsWaitUntil {
		at = max(at, min(d.writes.ReadyAt, d.readsWaitUntil))
	}
	if m.Untrusted {
		at = max(at, d.overdraft.readyAt(now))
	}
	if exemptible && m.drainLeft > 0 && now < m.drainAt+2*s.grace {
		at = min(at, m.drainAt)
	}
	if exemptible && len(m.recalls) > 0 {
		at = min(at, m.recalls[0].at+s.grace)
	} else if m.yields && d.share.ReadyAt > at {
		at, reason = d.share.ReadyAt, meta.SlowedByFairness
	}
	if at > now {
		m.slow(reason, at)
		d.slow(reason, at)
	}
	return at
}

// Advance releases the frames whose time has come. Call it after any other change.
func (s *Scheduler) Advance(now time.Duration) Output {
	s.govern(now)
	if now >= s.due {
		s.due = Never
		for _, d := range s.waiting {
			s.release(now, d)
		}
		s.waiting = slices.DeleteFunc(s.waiting, func(d *drive) bool { return len(d.waiting) == 0 })
	}
	out := s.out
	s.out, out.Next = Output{}, s.due
	if s.governor.share > 0 {
		out.Next = min(out.Next, s.governor.periodStart+period)
	}
	return out
}

// release serves the waiting mounts of a drive round-robin, for as long as any may go on.
func (s *Scheduler) release(now time.Duration, d *drive) {
	quantum := uint64(yieldRecords)
	if d.limits.MaxOps > 0 {
		quantum = max(d.limits.MaxOps/20, 1)
	} else if d.share.Rate == 0 {
		quantum = maxFrameRecords
	}
	for i := 0; i < len(d.waiting); {
		m := d.waiting[i]
		if at := s.readyAt(now, m, costOf(m.queue.frames[0].Frame)); at > now {
			s.due = min(s.due, at)
			i++
			continue
		}
		f := m.queue.pop(min(quantum, maxFrameRecords))
		m.admit(now, f, costOf(f))
		s.out.Frames = append(s.out.Frames, core.StreamFrame{Stream: m.stream, Frame: f})
		d.waiting = slices.Delete(d.waiting, i, i+1)
		if len(m.queue.frames) > 0 {
			d.waiting = append(d.waiting, m)
		}
	}
}

package tenants

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
)

const (
	tick       = 100 * time.Microsecond
	recordTime = 50 * time.Microsecond
	commitTime = time.Millisecond
)

// world runs a Scheduler on a fake clock, before a server that applies one record at a time.
type world struct {
	*Scheduler
	neighbour            *Scheduler // of another group on that server, for light mounts
	now, next, busyUntil time.Duration

	clients []*client
	acks    []pendingAck
	passed  []meta.Frame
}

// client keeps depth records in flight, within its window.
type client struct {
	group              *Scheduler
	id                 core.StreamID
	op                 meta.Op
	depth, sent, acked uint64
	window             meta.LogWindow
}

type pendingAck struct {
	at  time.Duration
	to  *client
	seq uint64
}

func newWorld() *world {
	return &world{Scheduler: New(15 * time.Second), neighbour: New(15 * time.Second), now: time.Hour}
}

func (w *world) mount(drive meta.DriveID, depth uint64) *client {
	c := &client{group: w.Scheduler, id: core.StreamID(len(w.clients)), depth: depth, op: &meta.SetAttr{}}
	w.clients = append(w.clients, c)
	w.Attach(w.now, c.id, Mount{Session: meta.SessionID(c.id + 1), Drive: drive, DriveName: fmt.Sprint("d", drive), Limits: w.limits[drive]})
	w.Receive(w.now, c.id, &meta.TimeSlices{})
	return c
}

func (w *world) limit(l meta.Limits) {
	w.SetLimits(map[meta.DriveID]meta.Limits{1: l})
	w.advance()
}

func (w *world) receive(c *client, f meta.Frame) {
	if c.group.Receive(w.now, c.id, f) {
		w.serve(c, f)
	}
	w.advance()
}

func (w *world) log(c *client, n uint64) {
	c.sent += n
	w.receive(c, &meta.Log{First: c.sent - n + 1, Records: slices.Repeat([]meta.LogRecord{{Op: c.op}}, int(n))})
}

func (w *world) recall(c *client) {
	w.Send(w.now, c.id, &meta.Recall{ID: 1, Items: make([]meta.RecallItem, 1)})
	w.receive(c, &meta.Ack{Recall: 1})
}

func (w *world) serve(c *client, f meta.Frame) {
	w.passed = append(w.passed, f)
	if log, ok := f.(*meta.Log); ok {
		w.busyUntil = max(w.busyUntil, w.now) + time.Duration(len(log.Records))*recordTime
		w.acks = append(w.acks, pendingAck{w.busyUntil + commitTime, c, log.First + uint64(len(log.Records)) - 1})
	}
}

func (w *world) advance() {
	out := w.Advance(w.now)
	w.next = out.Next
	if out.Flood != nil {
		w.NoteLightLoad(w.now, w.neighbour.NoteFlood(w.now, *out.Flood))
	}
	w.neighbour.Advance(w.now) // afterwards, so that its reports are as old as they can be
	for _, f := range out.Frames {
		w.serve(w.clients[f.Stream], f.Frame)
	}
	for _, f := range out.Windows {
		w.clients[f.Stream].window = *f.Frame.(*meta.LogWindow)
	}
}

// run returns the records per second of each client.
func (w *world) run(d time.Duration) []float64 {
	rates := make([]float64, len(w.clients))
	for end := w.now + d; w.now < end; w.now += tick {
		for ; len(w.acks) > 0 && w.acks[0].at <= w.now; w.acks = w.acks[1:] {
			a := w.acks[0]
			a.to.group.Send(w.now, a.to.id, &meta.LogAck{Seq: a.seq})
			rates[a.to.id] += float64(a.seq-a.to.acked) / d.Seconds()
			a.to.acked = a.seq
		}
		for _, c := range w.clients {
			depth := c.depth
			if c.window.Records > 0 {
				depth = min(depth, uint64(c.window.Records))
			}
			if inFlight := c.sent - c.acked; inFlight < depth {
				w.log(c, depth-inFlight)
			}
		}
		if w.now >= w.next {
			w.advance()
		}
	}
	return rates
}

func near(t *testing.T, what string, got, want float64) {
	t.Helper()
	if math.Abs(got-want) > want/10 {
		t.Errorf("%s: %.4g, want about %.4g", what, got, want)
	}
}

func TestLightMountIsProtected(t *testing.T) {
	for name, f := range map[string]struct {
		drive                  meta.DriveID
		mounts, depth          uint64
		floodFirst, otherGroup bool
	}{
		"another drive":             {2, 1, 1000, false, false},
		"the same drive":            {1, 1, 1000, false, false},
		"a crowd":                   {2, 32, 8, false, false},
		"never idle":                {2, 1, 1000, true, false},
		"another group":             {2, 1, 1000, false, true},
		"another group, never idle": {2, 1, 1000, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld()
			victim := w.mount(1, 1)
			if f.otherGroup {
				w.Scheduler, w.neighbour = w.neighbour, w.Scheduler
			}
			if !f.floodFirst {
				w.run(time.Second)
			}
			for range f.mounts {
				w.mount(f.drive, f.depth)
			}
			w.run(2 * time.Second)
			const full = float64(time.Second / recordTime)
			rates := w.run(time.Second)
			if rates[0] < 0.5/(commitTime+tick).Seconds() || rates[1]*float64(f.mounts) < full/8 {
				t.Errorf("rates of victim and flood: %.0f", rates)
			}
			victim.depth = 0
			w.run(time.Second)
			near(t, "the flood alone again", w.run(time.Second)[1]*float64(f.mounts), full)
		})
	}
}

// A flood is paced for a mount that keeps committing. For an occasional commit, its queue is only kept short.
func TestPacingDependsOnTheLightMountsPauses(t *testing.T) {
	for _, c := range []struct {
		pause      time.Duration
		leastShare float64       // of the flood's full rate
		medianWait time.Duration // for a light commit, at most
	}{
		{100 * time.Millisecond, 0.9, queueRecords*recordTime + 2*commitTime},
		{10 * time.Millisecond, minShare * 0.9, 2 * (commitTime + tick)},
	} {
		w := newWorld()
		light := w.mount(1, 0)
		commitFor := func(span time.Duration) (waits []time.Duration) {
			for end := w.now + span; w.now < end; w.run(c.pause) {
				start := w.now
				for w.log(light, 1); light.acked < light.sent; {
					w.run(tick)
				}
				waits = append(waits, w.now-start)
			}
			slices.Sort(waits)
			return waits
		}
		commitFor(time.Second)
		flood := w.mount(2, 5000)
		commitFor(time.Second)
		start, before := w.now, flood.acked
		waits := commitFor(3 * time.Second)
		share := float64(flood.acked-before) * recordTime.Seconds() / (w.now - start).Seconds()
		if wait := waits[len(waits)/2]; share < c.leastShare || wait > c.medianWait {
			t.Errorf("with pauses of %v, the flood keeps %.2f of its rate, and a commit takes %v", c.pause, share, wait)
		}
	}
}

func TestSilentNeighbourEndsPacing(t *testing.T) {
	w := newWorld()
	c := w.mount(1, 0)
	w.NoteLightLoad(w.now, LightLoad{Commits: 10, Seconds: 0.1, Usual: 0.01})
	paced := false
	for range 10 {
		w.Receive(w.now, c.id, &meta.Log{Records: slices.Repeat([]meta.LogRecord{{Op: c.op}}, 100)})
		w.now += period
		w.Advance(w.now)
		paced = paced || w.governor.share > 0
	}
	if !paced || w.governor.share != 0 {
		t.Errorf("paced at first: %v; share in the end: %v", paced, w.governor.share)
	}
}

func TestUsualLatencyFollowsMostCommits(t *testing.T) {
	g := governor{usual: 1}
	for _, step := range []struct{ commits, want float64 }{{2, 1}, {200, 2}} {
		for range 15 {
			g.update(observation{light: LightLoad{Commits: int(step.commits), Seconds: 2 * step.commits}})
		}
		near(t, "usual latency", float64(g.usual), step.want)
	}
}

func TestNobodyYieldsWithoutAVictim(t *testing.T) {
	for name, depths := range map[string][]uint64{"alone": {1000}, "equal and heavy": {500, 500}, "equal and light": slices.Repeat([]uint64{4}, 32)} {
		w := newWorld()
		for i, depth := range depths {
			w.mount(meta.DriveID(1+i%2), depth)
		}
		for range 20 {
			w.run(period)
			if w.governor.share != 0 {
				t.Fatalf("%s: paced at %v", name, w.governor.share)
			}
		}
	}
}

func TestMountsThatShareFilesDoNotYieldToEachOther(t *testing.T) {
	w := newWorld()
	w.mount(1, 1)
	w.run(time.Second)
	heavy := w.mount(1, 500)
	for range 20 {
		w.recall(heavy)
		w.run(period)
		if heavy.window != (meta.LogWindow{}) {
			t.Fatalf("window %+v", heavy.window)
		}
	}
}

func TestLimitsAreSharedByMounts(t *testing.T) {
	for _, limits := range []meta.Limits{{MaxOps: 100}, {MaxBandwidth: 100 << 20}} {
		w := newWorld()
		a, b := w.mount(1, 1000), w.mount(1, 20)
		a.op = &meta.Write{Extents: []meta.Extent{{Kind: meta.ExtentBlock, Len: 1 << 20}}}
		b.op = a.op
		w.limit(limits)
		w.run(2 * time.Second)
		rates := w.run(10 * time.Second)
		near(t, "the greedy mount", rates[0], 50)
		near(t, "the other", rates[1], 50)
		w.limit(meta.Limits{})
		if rates := w.run(time.Second); rates[0] < 10000 || a.window != (meta.LogWindow{}) {
			t.Errorf("without the limit: %v, window %+v", rates, a.window)
		}
	}
}

func TestLimitDelaysNoRenewalAndNoRecallForLong(t *testing.T) {
	w := newWorld()
	c, other := w.mount(1, 0), w.mount(2, 0)
	w.limit(meta.Limits{MaxOps: 1})
	w.log(c, 500)
	if !w.Receive(w.now, c.id, &meta.Renew{}) || !w.Receive(w.now, other.id, &meta.OpFrame{Op: &meta.GetAttr{}}) {
		t.Error("a renewal or another drive waits")
	}
	w.recall(c)
	w.run(time.Second)
	if c.acked > 3 {
		t.Errorf("a recall lifted the limit at once: %d records", c.acked)
	}
	w.run(time.Second + period)
	if _, ok := w.passed[len(w.passed)-1].(*meta.Ack); !ok || c.acked != 500 {
		t.Errorf("the recall is incomplete after %d records", c.acked)
	}
	w.log(c, 100)
	w.run(maxForcedDebt + 3*time.Second)
	if c.acked == 500 || c.acked > 505 {
		t.Errorf("%d records after the recall", c.acked-500)
	}
}

func TestFramesKeepTheirOrder(t *testing.T) {
	w, random := newWorld(), rand.New(rand.NewPCG(1, 2))
	c := w.mount(1, 0)
	w.limit(meta.Limits{MaxOps: 400})
	for i := range 300 {
		w.log(c, 1+random.Uint64N(50))
		if i%3 == 0 {
			w.receive(c, &meta.Release{LogSeq: c.sent})
		}
		w.run(time.Duration(random.IntN(200)) * tick)
	}
	w.receive(c, &meta.Close{})
	var last, releases uint64
	for _, f := range w.passed {
		if log, ok := f.(*meta.Log); ok && log.First == last+1 {
			last += uint64(len(log.Records))
		} else if release, ok := f.(*meta.Release); ok && release.LogSeq == last {
			releases++
		} else if f.FrameKind() != meta.FrameClose {
			t.Fatalf("%+v after record %d", f, last)
		}
	}
	if last != c.sent || releases != 100 {
		t.Errorf("%d of %d records and %d releases passed", last, c.sent, releases)
	}
}

func TestStreamThatIgnoresItsWindowIsClosed(t *testing.T) {
	w := newWorld()
	c := w.mount(1, 0)
	w.limit(meta.Limits{MaxOps: 1})
	large := &meta.OpFrame{Op: &meta.SetXattr{Value: make([]byte, 1<<20)}}
	for range maxHeld >> 20 {
		w.Receive(w.now, c.id, large)
	}
	if out := w.Advance(w.now); !slices.Contains(out.Overflow, c.id) {
		t.Error("no overflow")
	}
	w.Detach(c.id)
	if out := w.Advance(w.now + time.Hour); len(out.Frames) > 0 || out.Next != Never {
		t.Errorf("after the stream's end: %d frames, next at %v", len(out.Frames), out.Next)
	}
}

func TestReadsUseTheSameBandwidth(t *testing.T) {
	w := newWorld()
	c := w.mount(1, 0)
	c.op = &meta.Write{Extents: []meta.Extent{{Kind: meta.ExtentBlock, Len: 1}}}
	w.limit(meta.Limits{MaxBandwidth: 3000})
	w.CountReads(w.now, []chunk.Reads{{Drive: 1, Session: 1, Bytes: 30000, Charged: 30000}})
	w.log(c, 1)
	w.Send(w.now, c.id, &meta.Recall{ID: 1})
	if list, _, busy := w.Allowances(w.now, 3); len(w.passed) > 0 || !busy || list[0].Rate != 1000 || list[0].Debt != 9*time.Second || list[0].Exempt != nil {
		t.Errorf("passed %v, allowances %+v", w.passed, list)
	}
	if list, _, _ := w.Allowances(w.now+3*time.Second, 3); !slices.Equal(list[0].Exempt, []uint64{1}) {
		t.Errorf("with an overdue recall: %+v", list)
	}
}

func TestWritesLeaveHalfToWaitingReads(t *testing.T) {
	w := newWorld()
	c := w.mount(1, 100)
	c.op = &meta.Write{Extents: []meta.Extent{{Kind: meta.ExtentBlock, Len: 1 << 20}}}
	w.limit(meta.Limits{MaxBandwidth: 1000 << 20})
	var rates []float64
	for range 4 {
		w.CountReads(w.now, []chunk.Reads{{Drive: 1, Refused: true}})
		rates = w.run(limitBurst - tick)
	}
	near(t, "MiB per second", rates[0], 500)
}

func TestDrainingFreesOnlyWhatIsBuffered(t *testing.T) {
	w := newWorld()
	c := w.mount(1, 1000)
	w.limit(meta.Limits{MaxOps: 1})
	w.log(c, 200)
	w.receive(c, &meta.Draining{})
	w.run(5 * time.Second)
	if c.acked < 200 || c.acked > 205+drainMargin {
		t.Errorf("%d records passed", c.acked)
	}
}

func TestActivity(t *testing.T) {
	w := newWorld()
	c := w.mount(1, 10)
	w.limit(meta.Limits{MaxOps: 100})
	for range 4 {
		w.recall(c)
		w.CountReads(w.now, []chunk.Reads{{Drive: 1, Session: 1, Bytes: 5000}})
		w.run(time.Second)
		w.Sample(w.now)
	}
	d := w.Activity(0)[0]
	near(t, "operations", d.Ops, 100)
	near(t, "latency", d.Latency, 0.1)
	if d.Read != 5000 || d.Recalls != 1 || d.Slowed != meta.SlowedByLimit || d.Mounts[0].Activity != d.Activity || len(w.Activity(1)) > 0 {
		t.Errorf("%+v", d)
	}
	w.Attach(w.now, 7, w.mounts[c.id].Mount)
	if totals := w.MountTotals(); len(totals) != 1 || totals[0].Read != 20000 {
		t.Errorf("after a reconnection: %+v", totals)
	}
	w.Detach(7)
	w.Sample(w.now + unmountedMemory + 1)
	if left := append(w.DriveTotals(), w.MountTotals()...); len(left) > 0 {
		t.Errorf("left: %+v", left)
	}
}

// BenchmarkSecond does a second's periodic work for 1,000 limited drives and 500 mounts, and answers one `top`.
func BenchmarkSecond(b *testing.B) {
	w := newWorld()
	for id := range meta.DriveID(1000) {
		w.limits[id] = meta.Limits{MaxBandwidth: 1 << 20}
		c := w.mount(id, 0)
		if id%2 == 0 {
			w.Detach(c.id)
		}
	}
	start := w.now
	for b.Loop() {
		for range time.Second / period {
			w.now += period
			w.advance()
			w.Allowances(w.now, 3)
		}
		w.Sample(start)
		w.Activity(0)
	}
}

func TestOperationsWithInlineDataWaitForBandwidth(t *testing.T) {
	for _, op := range []meta.Op{&meta.ReadMap{}, &meta.ListDir{Maps: true}, &meta.LookupFile{}} {
		if !costOf(&meta.OpFrame{Op: op}).readsData {
			t.Errorf("%T does not wait for the limit of bytes", op)
		}
	}
}

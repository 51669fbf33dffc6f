package server

import (
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/testing/fakeclock"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/tenants"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// fillGate sends operations on stream 1 until the gate holds one back, and returns its id.
func fillGate(t *testing.T, g *gate) meta.OpID {
	t.Helper()
	for id := meta.OpID(1); id < 100; id++ {
		if g.admits(core.StreamFrame{Stream: 1, Frame: &meta.OpFrame{ID: id, Op: &meta.GetAttr{}}}) {
			continue
		}
		passed := false
		g.advance(func(core.Event) { passed = true })
		if !passed {
			return id
		}
	}
	t.Fatal("the gate holds nothing back")
	return 0
}

func TestGateDelaysWhatExceedsALimit(t *testing.T) {
	for name, end := range map[string]core.Event{"open": core.Tick{}, "closed": core.StreamClosed{Stream: 1}, "deposed": core.LostLeadership{}} {
		now, mail := fakeclock.New(time.Now()), newMailbox[core.Event]()
		g := newGate(&replica{clock: now}, new(streamSet), mail, time.Minute)
		g.with(func(s *tenants.Scheduler) {
			s.Attach(g.now(), 1, tenants.Mount{Session: 1, Drive: 1, Limits: meta.Limits{MaxOps: 2}})
		})
		held := fillGate(t, g)
		if !g.admits(core.StreamFrame{Stream: 1, Frame: &meta.Renew{}}) || !g.admits(end) {
			t.Fatalf("%s: more than operations are held back", name)
		}
		now.Advance(2 * time.Second)
		if woken := mail.take(); len(woken) != 1 || g.admits(woken[0]) {
			t.Fatalf("%s: the timer sent %v, which is not for the gate alone", name, woken)
		}
		var got, want []meta.OpID
		g.advance(func(ev core.Event) { got = append(got, ev.(core.StreamFrame).Frame.(*meta.OpFrame).ID) })
		if name == "open" {
			want = []meta.OpID{held}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: released %v, want %v", name, got, want)
		}
	}
}

func testGate(t *testing.T, w *world) {
	d, h := w.drive("limited"), w.srv.replicas.get(1)
	session := w.open(d).welcome.Session
	settings := &settingService{replicas: w.srv.replicas}
	must(settings.setLimits(w.ctx, &meta.LimitsCall{Group: 1, Drive: d.ID, MaxBandwidth: new(uint64(1 << 20))}))
	now := fakeclock.New(time.Now())
	g := newGate(&replica{group: h.group, clock: now}, new(streamSet), newMailbox[core.Event](), time.Minute)
	welcome := func() (drives []meta.DriveActivity) {
		g.sends(core.Send{Stream: 1, Frame: &meta.Welcome{Session: session, Grant: chunk.Grant{Owner: chunk.Owner{Drive: uint64(d.ID)}}}})
		g.with(func(s *tenants.Scheduler) { drives = s.Activity(0) })
		return drives
	}
	if got := welcome(); len(got) != 1 || got[0].Name != d.Name || got[0].MaxBandwidth != 1<<20 || len(g.Changed()) != 1 {
		t.Fatalf("attached %+v; chunk servers are told: %v", got, len(g.Changed()) == 1)
	}

	must(settings.setLimits(w.ctx, &meta.LimitsCall{Group: 1, Drive: d.ID, MaxOps: new(uint64(2))}))
	now.Advance(tenants.SampleInterval)
	if err := g.Refresh(); err != nil {
		t.Fatal(err)
	}
	fillGate(t, g)

	g.admits(core.LostLeadership{})
	must(h.submit(w.ctx, &state.CloseSession{Session: session}))
	if got := welcome(); len(got) > 0 {
		t.Errorf("an ended session was attached: %+v", got)
	}
}

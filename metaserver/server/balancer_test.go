package server

import (
	"slices"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakeclock"
	"agentdrive/metaserver/internal/layout"
	"agentdrive/metaserver/meta"
)

func TestServerIsOutOnlyAfterOneLongOutage(t *testing.T) {
	now := fakeclock.New(time.Now())
	b := &balancer{cfg: &Config{Clock: now}}
	for i, step := range []struct{ up, out, returned bool }{{}, {}, {up: true, returned: true}, {up: true}, {}, {}, {out: true}, {out: true}} {
		servers := []layout.Server{{ID: 1, Up: step.up}}
		if returned := b.noteOutages(servers, 2*time.Minute); returned != step.returned || servers[0].Out != step.out {
			t.Errorf("minute %d: returned %v, out %v", i, returned, servers[0].Out)
		}
		now.Advance(time.Minute)
	}
}

func TestBalancerCommitsValidLayoutsOnly(t *testing.T) {
	w := newWorld(t)
	w.drive("demo") // raises the version of group 1
	s := w.srv
	b := &balancer{cfg: s.cfg, background: s.background, replicas: s.replicas, router: s.router}
	for call, kind := range map[meta.PolicyCall]errs.Kind{
		{Copies: 4}: errs.Invalid, {MetadataReplicas: 4}: errs.Invalid, {GroupSize: 1}: errs.Invalid,
		{MetadataReplicas: 3}: errs.Refused, {Groups: meta.MaxGroups + 1}: errs.Refused,
	} {
		_, err := b.setPolicy(w.ctx, &call)
		wantError(t, err, kind, "")
	}
	w.pass(b)
	if s.replicas.layout() != nil {
		t.Fatalf("a small cluster has the layout %+v", s.replicas.layout())
	}

	outdated := must(s.router.freshMap(w.ctx))
	must(b.setPolicy(w.ctx, &meta.PolicyCall{Groups: 2}))
	wantError(t, b.commitLayout(w.ctx, outdated, meta.GroupLayout{}, 1), errs.Again, "")
	if err := s.placer.followLayout(w.ctx); err != nil {
		t.Fatal(err)
	}
	w.pass(b)
	if l := s.replicas.layout(); len(l.Groups) != 2 || !slices.Equal(l.Of(2).Servers, []uint32{1}) {
		t.Errorf("planned %+v", l)
	}

	for range 2 {
		must(b.acceptRecovery(w.ctx, &recoveryClaim{Group: 1, ID: 5}))
	}
	_, err := b.acceptRecovery(w.ctx, &recoveryClaim{Group: 1, ID: 6})
	wantError(t, err, errs.Refused, "recovered on another server")
}

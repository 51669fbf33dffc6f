package server

import (
	"errors"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

func TestServersLeaveOneAtATime(t *testing.T) {
	ref := func(id uint32) meta.ServerRef { return meta.ServerRef{Role: meta.MetaServer, ID: id} }
	for _, c := range []struct {
		name          string
		leaving, down uint32
		waits         bool
	}{
		{"the only removal", 0, 0, false},
		{"behind another", 2, 0, true},
		{"down, while the leader stays", 2, 3, false},
		{"down, while the leader leaves and nobody else answers", 1, 3, true},
	} {
		view := &meta.MapReply{Inactive: []meta.InactiveServer{{ServerRef: ref(c.leaving), State: meta.ServerRemoved}}}
		followers := []consensus.FollowerHealth{{Peer: consensus.Peer{ID: 2}, Reachable: c.down == 0}, {Peer: consensus.Peer{ID: 3}, Reachable: c.down != 3}}
		if err := checkOtherRemovals(view, 1, followers, ref(3)); errs.Is(err, errs.Again) != c.waits {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestMetaMembersAddAndRemoveAServer(t *testing.T) {
	w := newWorld(t)
	w.drive("demo") // raises the version of group 1
	s := w.srv
	m := &metaMembers{cfg: s.cfg, background: s.background, replicas: s.replicas, router: s.router, balancer: s.balancer}
	ref := func(id uint32) meta.ServerRef { return meta.ServerRef{Role: meta.MetaServer, ID: id} }
	for _, server := range []meta.ServerInfo{{Address: "m2:1"}, {ID: 2}, {ID: 2, Address: strings.Repeat("x", maxText+1)}} {
		_, err := m.join(w.ctx, &meta.JoinCall{Server: server})
		wantError(t, err, errs.Invalid, "an id above 0 and an address")
	}
	if !must(m.join(w.ctx, &meta.JoinCall{Server: meta.ServerInfo{ID: 1, Address: metaAddr}})).Voter {
		t.Error("a voter that joins again is none")
	}

	must(m.transfer(w.ctx, &meta.TransferCall{Group: 1, To: 1}))
	must(m.transfer(w.ctx, &meta.TransferCall{Group: 1, From: 2}))
	_, err := m.transfer(w.ctx, &meta.TransferCall{Group: 1, From: 1})
	wantError(t, err, errs.Refused, "no other server")
	_, err = m.transfer(w.ctx, &meta.TransferCall{Group: 1, To: 2})
	wantError(t, err, errs.NotExist, "not a voter")

	wantError(t, m.remove(w.ctx, ref(2)), errs.NotExist, "there is no")

	// It stays a learner, so no majority depends on it.
	second := &meta.JoinCall{Server: meta.ServerInfo{ID: 2, Address: w.serveMeta(2, Joining).cfg.Addr}}
	if must(m.join(w.ctx, second)).Voter {
		t.Error("an empty server became a voter")
	}
	must(s.placer.placeGroup(w.ctx, placing(1, []uint32{1, 2}), 1))
	wantError(t, m.remove(w.ctx, ref(2)), errs.Again, "it is leaving")
	if err := m.dropRemoved(w.ctx, s.replicas.root); err != nil || len(s.replicas.metaServers()) != 2 {
		t.Fatalf("it left group 0 before group 1: %v", err)
	}
	must(s.placer.placeGroup(w.ctx, placing(1, []uint32{1}), 1))
	if err := errors.Join(m.dropRemoved(w.ctx, s.replicas.root), m.remove(w.ctx, ref(2))); err != nil || len(s.replicas.metaServers()) != 1 {
		t.Errorf("members %+v: %v", s.replicas.metaServers(), err)
	}
	if _, err := m.join(w.ctx, second); err == nil || err.Error() != state.RemovedError(ref(2)).Error() {
		t.Errorf("a removed server joins again: %v", err)
	}
}

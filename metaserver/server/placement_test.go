package server

import (
	"errors"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/consensus"
)

func TestExportDoesNotHoldUpTheDeletionOfAReplica(t *testing.T) {
	w := newWorld(t)
	w.call(1, snapshot.CallOpen, &snapshot.OpenCall{Ref: snapshot.Ref{Hold: "backup", Group: 1}, Reads: meta.MaxClusterVersion}, new(snapshot.OpenReply))
	if err := w.srv.placer.deleteReplica(w.srv.replicas.get(1)); err != nil {
		t.Fatal(err)
	}
	if _, err := (&backupService{holds: w.srv.holds}).readSnapshot(w.ctx, &snapshot.Ref{Hold: "backup", Group: 1}); !errs.Is(err, errs.Unavailable) {
		t.Errorf("the export did not end with the replica: %v", err)
	}
}

// placing returns a map with groups in use, whose layout has the servers of groups 1 and above.
func placing(inUse int, servers ...[]uint32) *meta.MapReply {
	view := &meta.MapReply{Groups: inUse, Layout: &meta.GroupLayout{Replicas: defaultReplicas}}
	for _, list := range servers {
		view.Layout.Groups = append(view.Layout.Groups, meta.GroupPlacement{Servers: list})
	}
	return view
}

func testPlacer(t *testing.T, w *world) {
	cfg, here := *w.srv.cfg, []uint32{1}
	cfg.Dir = t.TempDir()
	started := map[uint32][]consensus.Peer{}
	p := &placer{cfg: &cfg, dir: w.srv.dir, replicas: w.withoutDriveGroups(), router: w.srv.router, holds: new(holds)}
	p.startReplica = func(group uint32, founders []consensus.Peer) error {
		started[group] = founders
		return nil
	}
	must(p.placeGroup(w.ctx, placing(1, []uint32{2}), 1))
	_, err := p.placeGroup(w.ctx, placing(1, here, []uint32{1, 9}), 2)
	wantError(t, err, errs.Again, "not all of its servers are known")
	_, err = p.placeGroup(w.ctx, placing(2, here, here), 2) // in use, and no server has it
	wantError(t, err, errs.Invalid, "no group 2")
	if len(started) > 0 {
		t.Fatalf("started %v", started)
	}

	backupBegan := w.clock.Now().Add(-time.Minute)
	w.srv.holds.extend("backup", backupBegan)
	defer w.srv.holds.release("backup")
	defer p.holds.release(groupDir(1))
	for group := range uint32(2) {
		must(p.placeGroup(w.ctx, placing(1, here, here), group+1))
	}
	if want := map[uint32][]consensus.Peer{1: nil, 2: cfg.Peers}; !reflect.DeepEqual(started, want) {
		t.Errorf("founders %v; only the unused group may have any", started)
	}
	if got := p.holds.horizon(w.clock.Now()); !got.Equal(backupBegan) {
		t.Errorf("the new replica holds blocks since %v, the leader since %v", got, backupBegan)
	}
}

func TestPlacerDeletesOnlyUnusedReplicas(t *testing.T) {
	w := newWorld(t)
	w.drive("demo")
	p, here := w.srv.placer, []uint32{1}
	_, err := p.placeGroup(w.ctx, placing(0), 1)
	wantError(t, err, errs.Mismatch, "it has drives")
	wantError(t, p.deleteMoved(w.ctx, p.replicas.get(1), meta.GroupPlacement{Servers: []uint32{2}}), errs.Again, "are changing")
	if must(p.placeGroup(w.ctx, placing(1, []uint32{2}), 1)) || !slices.Equal(must(p.router.members(w.ctx, 1)).Voters, here) {
		t.Error("the only member left before its successor had joined")
	}
	must(p.placeGroup(w.ctx, placing(1, here, here), 2))
	if p.replicas.get(2) == nil || !hasGroup(p.cfg.Dir, 2) {
		t.Fatal("group 2 was not created")
	}

	if err := errors.Join(w.srv.balancer.changeLayout(w.ctx, &meta.PolicyCall{}), p.followLayout(w.ctx)); err != nil {
		t.Fatal(err)
	}
	got := must(p.reportReplicas(w.ctx, nil))
	if got.Revision != 1 || !slices.Equal(got.Placed, []uint32{1}) || !slices.Equal(got.Server.Holds, []uint32{1}) {
		t.Errorf("under a layout without group 2: %+v", got)
	}
	if hasGroup(p.cfg.Dir, 2) || !hasGroup(p.cfg.Dir, 1) || !p.dir.placed.Load() {
		t.Errorf("left on disk: %v", must(os.ReadDir(p.cfg.Dir)))
	}
}

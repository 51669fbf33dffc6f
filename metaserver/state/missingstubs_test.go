package state

import (
	"maps"
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// loseStub merges /lent from the fork 2 into drive 1 at cluster version 6, and deletes the fork.
func loseStub(t *testing.T) (*scenario, *modelDrive) {
	h := newScenario(t, 0, map[string]int{})
	h.do(&RaiseVersion{Version: meta.ClusterV6})
	parent := h.drives[0]
	fork, _ := h.forkWithFile(2, parent.id)
	h.do(&BeginMerge{Drive: parent.id, ID: 1, From: meta.Version{Drive: fork.id}})
	m, _, err := MergeInto(h.view(), parent.id)
	h.must(err)
	options := tree.MergeOptions{MergeOptions: meta.MergeOptions{WholeFiles: true, Path: meta.RawPath("/lent")}}
	_, err = m.StageIf(h.view(), options, h.now(), nil, func(page *StagePatch) error { h.do(page); return nil })
	h.must(err)
	for h.internal(&AdvanceMerge{parent.id, 1}).Err != nil {
		h.resolveOrphans(parent, nil)
	}
	parent.files, _ = h.read(h.space(parent))
	h.deleteDrive(fork)
	h.reclaimAll()
	if _, err := h.writersOfLent(parent); !errs.Is(err, errs.Corrupt) {
		t.Fatalf("the stub is not missing: %v", err)
	}
	h.do(&RaiseVersion{Version: meta.ClusterV7})
	return h, parent
}

// reclaimAll is collectAll without its checks.
func (h *scenario) reclaimAll() {
	for done := false; !done; {
		done = h.do(&Reclaim{Budget: 50}).(*meta.BytesResult).Data[0] == 1
	}
}

func (h *scenario) writersOfLent(d *modelDrive) ([]meta.DriveID, error) {
	extents, err := Read(h.view(), d.id, &meta.ReadMap{Ino: h.ino(d, "/lent"), Len: 100})
	h.must(err)
	writers, err := ForeignBlocks(h.view(), d.id, []*meta.MapResult{extents.(*meta.MapResult)})
	return slices.Sorted(maps.Values(writers)), err
}

func (h *scenario) plannedStub() *RestoreStub {
	h.t.Helper()
	missing, err := MissingStubs(h.view())
	if err != nil || len(missing) != 1 || missing[0].Family != "d1" || len(missing[0].Blocks) != 1 {
		h.t.Fatalf("missing stubs: %+v, %v", missing, err)
	}
	return &RestoreStub{Layer: missing[0].Layer, Writer: 2, Extent: missing[0].Extent}
}

func TestRestoredStubServesTheFamily(t *testing.T) {
	h, parent := loseStub(t)
	h.do(&InitFork{Drive: 3, Name: "d3", From: meta.Version{Drive: parent.id}})
	fork := h.add(&modelDrive{id: 3, files: parent.files.clone()})
	op := h.plannedStub()
	h.do(op)
	h.collectAll()
	for _, d := range []*modelDrive{parent, fork} {
		if writers, err := h.writersOfLent(d); err != nil || !slices.Equal(writers, []meta.DriveID{2}) {
			t.Errorf("drive %d has blocks of %v, %v", d.id, writers, err)
		}
	}
	if missing, err := MissingStubs(h.view()); err != nil || len(missing) > 0 {
		t.Errorf("still missing: %+v, %v", missing, err)
	}
	if owners, err := BlockOwners(h.view()); err != nil || owners[op.Layer].Writer != 2 || owners[op.Layer].Keeper.ID != parent.id {
		t.Errorf("the owner is %+v, %v", owners[op.Layer], err)
	}
	if members, err := MovableFamily(h.view(), parent.id); err != nil || !slices.Contains(members, Member{2, op.Layer}) {
		t.Errorf("a move takes %v, %v", members, err)
	}
	h.serial++
	h.deleteAll()
}

func TestRestoreStubThatOnlyASnapshotNeeds(t *testing.T) {
	h, parent := loseStub(t)
	h.do(&CreateSnapshot{Drive: parent.id, Name: "s"})
	parent.snapshots["s"] = parent.files.clone()
	h.try(parent, &meta.SetAttr{Ino: h.ino(parent, "/lent"), Set: meta.SetSize})
	parent.files, _ = h.read(h.space(parent))
	h.reclaimAll()
	op := h.plannedStub()
	h.do(op)
	h.collectAll()

	h.deleteSnapshot(parent, "s")
	h.collectAll()
	if l, err := layers.Find(h.view(), op.Layer); l != nil || err != nil {
		t.Errorf("the stub outlives its blocks: %+v, %v", l, err)
	}
	wantKind(t, h.internal(op), errs.Stale)
}

func TestRestoreStubRefusals(t *testing.T) {
	h, parent := loseStub(t)
	h.do(&InitDrive{Drive: 3, Name: "plain"})
	h.do(&InitDrive{Drive: 4, Name: "other"})
	stranger, _ := h.forkWithFile(5, 4)
	var strangersExtent tree.ExtentKey
	h.must(tree.EachBlockUse(h.view(), func(k tree.ExtentKey, _ tree.LiveBlock) {
		if k.Layer() == h.space(stranger).Layer {
			strangersExtent = slices.Clone(k)
		}
	}))
	op := h.plannedStub()
	for _, layer := range []meta.LayerID{h.space(parent).Layer, h.space(&modelDrive{id: 3}).Layer, h.space(stranger).Layer} {
		wantKind(t, h.internal(&RestoreStub{layer, op.Writer, op.Extent}), errs.Exist)
	}
	for _, writer := range []meta.DriveID{0, parent.id, 3, 4, stranger.id, meta.SnapshotDrive(1, 1)} {
		wantKind(t, h.internal(&RestoreStub{op.Layer, writer, op.Extent}), errs.Invalid)
	}
	for _, extent := range []tree.ExtentKey{nil, op.Extent[:9], strangersExtent} {
		wantKind(t, h.internal(&RestoreStub{op.Layer, op.Writer, extent}), errs.Stale)
	}
	wantKind(t, h.internal(&RestoreStub{op.Layer + 100, op.Writer, op.Extent}), errs.Stale)
	h.do(op)
	wantKind(t, h.internal(op), errs.Exist)
}

func TestRestoreStubWaitsForAMove(t *testing.T) {
	h, parent := loseStub(t)
	h.do(&BeginMove{ID: 1, Drive: parent.id, To: 2, Base: 1 << 30})
	wantKind(t, h.internal(h.plannedStub()), errs.Busy)
}

package state

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// stage commits a merge or rollback of one page. finish applies it.
func (h *scenario) stage(target *modelDrive, from meta.Version, request uint64) meta.MergeReply {
	h.do(&BeginMerge{Drive: target.id, ID: 1, From: from, Request: request})
	m, _, err := MergeInto(h.view(), target.id)
	h.must(err)
	reply, err := m.Stage(h.view(), "", h.now(), func(page *StagePatch) error {
		h.do(page)
		return nil
	})
	h.must(err)
	return reply
}

func (h *scenario) finish(target *modelDrive) { h.do(&AdvanceMerge{target.id, 1}) }

func (h *scenario) addFile(d *modelDrive, name string) {
	file := &copiedFile{mode: meta.ModeRegular | 0o644}
	d.files["/"+name] = file
	h.try(d, &meta.Make{Parent: meta.RootIno, Name: name, Mode: file.mode})
	h.scatter(d, file, h.ino(d, "/"+name), 0, 1)
}

func (h *scenario) mergedFork(parent *modelDrive) *modelDrive {
	fork := h.forkOf(parent)
	h.addFile(fork, fmt.Sprint("from", fork.id))
	h.stage(parent, meta.Version{Drive: fork.id}, 0)
	h.finish(parent)
	parent.files = fork.files.clone()
	return fork
}

func TestRepeatedRollbackAfterAnotherChangesNothing(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	d := h.drives[0]
	h.do(&CreateSnapshot{Drive: d.id, Name: "s"})
	rollback := func(request uint64) meta.MergeReply {
		defer h.finish(d)
		return h.stage(d, meta.Version{Drive: d.id, Snapshot: "s"}, request)
	}
	h.try(d, mkdir("first"))
	h.try(d, mkdir("second"))
	rollback(1)
	rollback(2)
	h.addFile(d, "newer")
	if reply := rollback(1); !reply.Applied || reply.Removed != 2 {
		t.Errorf("reply %+v, want that of the first attempt", reply)
	}
	h.verify()
}

func TestRepeatedMergeHasTheSameReply(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P line .git/HEAD " + strings.Repeat("0", 40) + "; P put .git/objects/x 1; P put .git/packed-refs #; P put a 1; fork")
	w.play("P line .git/refs/tags/v " + strings.Repeat("1", 40) + "; F line .git/refs/tags/v " + strings.Repeat("2", 40) + "; P put a 2; F put a 3; P put x 1; P put .git/hooks/a 1")
	w.request = 7
	options := strings.Fields("update markers exclude=x")
	first := w.playMerge(options)
	if len(first.KeptRefs) != 1 || len(first.Conflicts) != 1 || first.LeftOut != 1 || len(first.GitPrograms) != 1 {
		t.Fatalf("the first reply: %+v", first)
	}
	if again := w.playMerge(options); !reflect.DeepEqual(again, first) {
		t.Errorf("got %+v, want %+v", again, first)
	}
	w.deleteDrives()
	if _, left, err := w.view().Get(keyMergeDetails(1, 7)); left || err != nil {
		t.Errorf("the details outlive their drive: %v", err)
	}
}

func TestOnlyTheNewestReceiptsAreKept(t *testing.T) {
	tx := newWorld(t, 1).db.Begin()
	store(tx, keyMergeReceipt(1), &mergeReceipts{make([]MergeReceipt, keptReceipts)})
	if err := addReceipt(tx, 1, MergeReceipt{Request: 7}); err != nil {
		t.Fatal(err)
	}
	var rec mergeReceipts
	if _, err := load(tx, keyMergeReceipt(1), &rec); err != nil || len(rec.list) != keptReceipts || rec.list[keptReceipts-1].Request != 7 {
		t.Errorf("%d receipts, %v; want %d that end with the new one", len(rec.list), err, keptReceipts)
	}
}

// wantRemains checks what the deleted forks of the only drive, which has a policy, have left.
func (h *scenario) wantRemains(stubs int) {
	h.t.Helper()
	h.collectAll()
	all, err := layers.All(h.view())
	h.must(err)
	policies, err := tierPolicies(h.view())
	h.must(err)
	if len(all) != 1+stubs || len(policies) != 1+stubs {
		h.t.Errorf("%d layers and %d policies, want %d", len(all), len(policies), 1+stubs)
	}
	h.must(layers.EachValue(h.view(), 'N', func(key, _ []byte) error {
		if len(key) > 1+8 {
			h.t.Errorf("the merge mark %q is left", key)
		}
		return nil
	}))
}

func TestMergedForkLeavesNothingAfterItsBlocks(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	parent := h.drives[0]
	h.do(&SetTiers{parent.id, meta.TierPolicy{Bucket: "s3://cold"}})
	snapshot := func(name string) {
		h.do(&CreateSnapshot{Drive: parent.id, Name: name})
		parent.snapshots[name] = parent.files.clone()
	}
	rollback := func(name string, meanwhile func()) {
		h.stage(parent, meta.Version{Drive: parent.id, Snapshot: name}, 0)
		meanwhile()
		h.finish(parent)
		parent.files = parent.snapshots[name].clone()
		h.resolveOrphans(parent, nil)
	}
	snapshot("before")
	fork := h.mergedFork(parent)
	snapshot("after")
	rollback("before", func() {})
	rollback("after", func() { // its patch has the mark
		h.deleteDrive(fork)
		h.collectAll()
	})
	h.wantRemains(1)
	rollback("before", func() {})
	h.wantRemains(1) // a snapshot still has the block
	h.deleteSnapshot(parent, "after")
	h.wantRemains(0)
}

func TestDeletingADriveDoesNotReadTheStubs(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	parent := h.drives[0]
	h.do(&SetTiers{parent.id, meta.TierPolicy{Bucket: "s3://cold"}})
	for range 60 {
		h.deleteDrive(h.mergedFork(parent))
	}
	h.wantRemains(60)
	h.do(&CloseSession{Session: parent.session.Session})
	h.doWithin(50, &DropDrive{Drive: parent.id})
	h.drives = nil
	h.collectAll()
	if policies, err := tierPolicies(h.view()); err != nil || len(policies) > 0 {
		t.Errorf("%d policies are left, %v", len(policies), err)
	}
}

// After an election, snapshots and rollbacks wait for each session that has not resumed.
func TestSessionResumesWithoutItsRoot(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	d := h.drives[0]
	h.try(d, mkdir("sub"))
	op := &OpenSession{}
	op.Open.Nonce = [16]byte{15: 0xff}
	op.Open.Capability = meta.Capability{Drive: d.id, Path: "/sub", Mode: meta.ReadWrite}
	opened := h.do(op).(*meta.SessionResult)
	if !h.try(d, &meta.Rmdir{Parent: meta.RootIno, Name: "sub"}) {
		t.Fatal("rmdir failed")
	}
	h.resolveOrphans(d, nil)
	h.collectAll()
	_, res, err := ResumeInfo(h.view(), opened.Session, opened.Epoch, op.Open.Nonce)
	if err != nil || res.Root.Ino != opened.Root.Ino {
		t.Fatalf("resumed with %+v, %v; want the removed root", res, err)
	}
	h.try(d, mkdir("sub"))
	if _, _, err := ResumeInfo(h.view(), opened.Session, opened.Epoch, op.Open.Nonce); err == nil {
		t.Error("the session resumed although its path is a new directory")
	}
}

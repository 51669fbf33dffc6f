package server

import (
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/fsck"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// fsck runs a check in tiny batches and compares its findings, as "KIND DRIVE PATH".
func (w *world) fsck(repair bool, want ...string) fsck.Summary {
	w.t.Helper()
	var got []string
	summary, err := fsck.Run(w.ctx, w.admin(), fsck.Options{
		Repair: repair, Batch: 2, Progress: func(uint64) {},
		Found: func(f fsck.Finding) {
			w.t.Logf("%+v", f)
			got = append(got, strings.TrimSpace(string(f.Kind)+" "+f.Drive+" "+f.Path))
		},
		Repairing: func(fsck.Summary) {
			if len(got) != len(want) {
				w.t.Error("the repair began before the plan was complete")
			}
		},
	})
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		w.t.Fatalf("found %q, want %q: %v", got, want, err)
	}
	return summary
}

func TestFsck(t *testing.T) {
	w := newWorld(t)
	drive := w.drive("demo")
	se := w.open(drive)
	missing, rotten, lost, late, unpublished, leaked := chunk.BlockID{1}, chunk.BlockID{2}, chunk.BlockID{3}, chunk.BlockID{4}, chunk.BlockID{5}, chunk.BlockID{6}
	se.publish(se.file("missing"), missing, 1, 2, 3)
	se.publish(se.file("rotten"), rotten, 1, 2, 3)
	se.publish(se.file("late"), late, 1, 2)
	file := se.file("lost")
	se.publish(file, lost, 1, 2, 3)
	dir := se.do(&meta.Make{Parent: meta.RootIno, Name: "dir", Mode: meta.ModeDir | 0o755}).(*meta.EntryResult).Attr.Ino
	se.do(&meta.Link{Ino: file, Parent: dir, Name: "link"})
	se.put(unpublished, 1, 2)
	if s := w.fsck(false); s.Blocks != 4 || s.Files != 6 || s.PendingCopies != 1 {
		t.Errorf("a healthy cluster: %+v", s)
	}

	// A mount that writes after its session was swept leaks the block.
	ended := w.open(drive)
	w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: ended.welcome.Session}, &meta.Empty{})
	w.pass(w.maintainer)
	ended.put(leaked, 3)
	w.lose(missing, 2)
	w.stores[3].Rot(rotten, 0)
	w.lose(lost, 1)
	w.lose(lost, 2)
	w.stores[3].Rot(lost, 0)
	damagedFiles := []string{"damaged-file demo /dir/link", "damaged-file demo /lost"}
	all := slices.Concat([]string{"bad-copy", "bad-copy"}, damagedFiles, []string{"leaked-block"})
	if s := w.fsck(false, all...); s.Repairable != 3 || w.has(missing) != "13" || w.has(leaked) != "3" {
		t.Errorf("a check without repair: %+v", s)
	}
	if s := w.fsck(true, all...); s.Repaired != 3 || w.has(leaked) != "" || w.has(unpublished) != "12" {
		t.Errorf("a repair: %+v", s)
	}
	w.fsck(false, damagedFiles...)

	// A server that is down may hold the last copy, so nothing counts as lost.
	w.down(3, true)
	one := uint64(1)
	w.call(1, meta.CallSetQuota, &meta.QuotaCall{Group: 1, Drive: drive.ID, MaxFiles: &one}, &meta.Empty{})
	if s := w.fsck(false, "over-quota demo", "unchecked"); s.Problems != 1 {
		t.Errorf("with a server down: %+v", s)
	}
}

// Up to cluster version 6, a fork of which only one path was merged leaves no stub.
func TestFsckRestoresAStub(t *testing.T) {
	w := newWorld(t)
	w.srv.cfg.MaxClusterVersion = meta.ClusterV6
	parent, h := w.drive("demo"), w.srv.replicas.get(1)
	fork := must(w.mc.Fork(w.ctx, "demo", "fork"))
	inFork := w.open(fork)
	block := inFork.publish(inFork.file("merged"), chunk.BlockID{1}, 1, 2, 3)
	w.call(1, meta.CallMerge, &meta.MergeCall{Group: 1, Drive: fork.ID, Options: &meta.MergeOptions{Path: meta.RawPath("/merged")}}, new(meta.MergeReply))
	w.call(0, meta.CallDelete, &meta.DriveCall{Name: "fork", Force: true}, &meta.Empty{})
	for done := false; !done; {
		done = must(h.submit(w.ctx, &state.Reclaim{Budget: 1000})).(*meta.BytesResult).Data[0] == 1
	}
	se := w.open(parent)
	file := se.do(&meta.Lookup{Parent: meta.RootIno, Name: "merged"}).(*meta.EntryResult).Attr.Ino
	wantError(t, se.try(&meta.ReadMap{Ino: file, Len: 100}), errs.Corrupt, "has no record")
	must(w.mc.CreateSnapshot(w.ctx, "demo", "s", ""))

	_, err := fsck.Run(w.ctx, w.admin(), fsck.Options{Repair: true, Progress: func(uint64) {}, Found: func(fsck.Finding) {}, Repairing: func(fsck.Summary) {}})
	wantError(t, err, errs.Version, "needs cluster version 7")
	w.srv.cfg.MaxClusterVersion = meta.MaxClusterVersion
	if err := w.srv.upgrader.raise(w.ctx, h); err != nil {
		t.Fatal(err)
	}

	// Without a copy of a block, nobody knows the fork.
	for server := chunk.ServerID(1); server <= 3; server++ {
		w.lose(block.ID, server)
	}
	w.fsck(true, "damaged-file demo /merged", "damaged-file demo@s /merged", "metadata demo /merged", "metadata demo@s /merged", "missing-stub demo")
	inFork.put(block.ID, 1, 2, 3)

	if s := w.fsck(true, "missing-stub demo"); s.Problems != 1 || s.Repaired != 1 {
		t.Errorf("the repair: %+v", s)
	}
	w.fsck(false)
	ref := mapOf(se, file).Blocks[0]
	grant := se.welcome.Grant
	grant.Proof = ref.Proof
	if data, err := chunk.Get(w.ctx, must(w.srv.chunks.Client(1)), grant, ref.ID, 0, 5); err != nil || string(data) != "block" {
		t.Errorf("read %q, %v", data, err)
	}
}

package state

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

var familySeeds = flag.Int("family.seeds", 4, "histories of TestFamilyHistories")

// Histories of writes, snapshots, forks, rollbacks, merges and deletions agree with a model
// that copies directories. Garbage collection and compaction run in small steps between them,
// sessions end abruptly, and merges lose their leader. At the end no block and no record is left.
func TestFamilyHistories(t *testing.T) {
	need.Time(t)
	counts := map[string]int{}
	for seed := range uint64(*familySeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := newScenario(t, seed, counts)
			for step := range 1500 {
				h.step()
				if seed%4 >= 2 && step >= 100 && step%10 == 0 {
					h.changeTimeline(pick(h.r, h.drives))
				}
				if seed%2 == 1 && step == 500 {
					h.do(&RaiseVersion{Version: meta.ClusterV5})
				}
				if step%150 == 0 {
					h.verify()
				}
			}
			h.deleteAll()
		})
	}
	for _, event := range []string{"merged", "conflict", "abandoned", "rollback", "rename", "relocation", "pruned", "several pages", "forgotten"} {
		if counts[event] == 0 {
			t.Errorf("no history had the event %q", event)
		}
	}
}

type scenario struct {
	*world
	r          *rand.Rand
	serial     int
	drives     []*modelDrive
	blocks     map[chunk.BlockID]string
	relocation *Relocate
	counts     map[string]int
	quotaCount *CompleteDirQuota // not submitted yet
}

type modelDrive struct {
	id        meta.DriveID
	session   *meta.SessionResult
	parent    *modelDrive
	files     directoryCopy
	snapshots map[string]directoryCopy

	origin directoryCopy
	// merged has the state of this fork that its parent ("") and each snapshot of that contain.
	merged map[string]directoryCopy
}

func pick[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

// newHistory starts with a drive that an earlier release has written.
func newScenario(t *testing.T, seed uint64, counts map[string]int) *scenario {
	h := &scenario{world: newWorld(t, 1), r: rand.New(rand.NewPCG(seed, 1)), blocks: map[chunk.BlockID]string{}, counts: counts}
	h.do(&RaiseVersion{Version: meta.ClusterV1 + meta.ClusterVersion(seed%2)})
	h.do(&InitDrive{Drive: 1, Name: "d1"})
	d := h.add(&modelDrive{id: 1, files: directoryCopy{"/": {mode: meta.ModeDir | 0o755}}})
	for range 100 {
		h.changeFiles(d)
	}
	h.do(&RaiseVersion{Version: meta.ClusterV3})
	return h
}

func (h *scenario) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h *scenario) problem(text string) { h.t.Fatal(text) }

func (h *scenario) do(op Internal) meta.Result {
	h.t.Helper()
	o := h.internal(op)
	res, err := o.Unpack()
	h.must(err)
	return res
}

func (h *scenario) add(d *modelDrive) *modelDrive {
	d.snapshots, h.drives = map[string]directoryCopy{}, append(h.drives, d)
	d.merged = map[string]directoryCopy{}
	h.mount(d)
	return d
}

func (h *scenario) mount(d *modelDrive) {
	open := meta.Open{Capability: meta.Capability{Drive: d.id, Path: "/"}}
	copy(open.Nonce[:], h.text(16))
	d.session = h.do(&OpenSession{Open: open}).(*meta.SessionResult)
}

// version picks a snapshot of a drive, or the drive itself.
func (h *scenario) version(d *modelDrive) (meta.Version, directoryCopy) {
	name := pick(h.r, append(slices.Sorted(maps.Keys(d.snapshots)), ""))
	if name == "" {
		return meta.Version{Drive: d.id}, d.files
	}
	return meta.Version{Drive: d.id, Snapshot: name}, d.snapshots[name]
}

func (h *scenario) snapshot(v meta.Version) *Snapshot {
	_, s, err := FindSnapshot(h.view(), v.Drive, v.Snapshot)
	h.must(err)
	return &s
}

func (h *scenario) step() {
	d := pick(h.r, h.drives)
	version, files := h.version(d)
	h.serial++
	name := fmt.Sprint("n", h.serial)
	switch n := h.r.IntN(200); {
	case n < 6 && len(d.snapshots) < 4:
		h.do(&CreateSnapshot{Drive: d.id, Name: name})
		d.snapshots[name] = d.files.clone()
		h.copyMerges(d, "", name)
	case n < 10 && version.Snapshot != "":
		h.deleteSnapshot(d, version.Snapshot)
	case n < 13 && version.Snapshot != "":
		h.rollback(d, version)
	case n == 13 && version.Snapshot != "":
		reader := &modelDrive{id: h.snapshot(version).Reader}
		h.do(&InitFork{Drive: reader.id, From: version})
		h.wantFiles(h.space(reader), files)
	case n < 17 && len(h.drives) < 5:
		id := meta.DriveID(h.serial)
		h.do(&InitFork{Drive: id, Name: name, From: version})
		h.add(&modelDrive{id: id, parent: d, files: files.clone(), origin: files.clone()})
	case n == 17 && len(h.drives) > 1:
		h.deleteDrive(d)
	case n < 18:
	case n < 24 && slices.Contains(h.drives, d.parent):
		h.merge(d, pick(h.r, []meta.MergeSide{"", meta.MergeOurs, meta.MergeTheirs}))
	case n < 28:
		h.diff(version, files)
	case n < 60:
		h.background(d)
	default:
		h.changeFiles(d)
	}
}

// changeTimeline turns a drive's history on or off, or expires a part of it.
func (h *scenario) changeTimeline(d *modelDrive) {
	h.do(&RaiseVersion{Version: meta.ClusterV4})
	if n := h.r.IntN(8); n < 4 {
		h.do(&SetHistory{Drive: d.id, Keep: int64(n) * int64(time.Hour)})
	} else {
		h.do(&ExpireHistory{Drive: d.id, Before: h.now() - h.r.Int64N(int64(time.Minute))})
	}
}

func (h *scenario) deleteSnapshot(d *modelDrive, name string) {
	h.do(&DeleteSnapshot{Drive: d.id, Name: name, Reader: h.snapshot(meta.Version{Drive: d.id, Snapshot: name}).Reader})
	delete(d.snapshots, name)
}

func (h *scenario) deleteDrive(d *modelDrive) {
	h.do(&DropDrive{Drive: d.id, Force: true})
	h.drives = slices.DeleteFunc(h.drives, func(x *modelDrive) bool { return x == d })
}

// background does work that may also fall between the entries of a merge.
func (h *scenario) background(d *modelDrive) {
	h.flatten()
	switch n := h.r.IntN(20); {
	case n == 0:
		h.prune()
	case n == 1:
		h.do(&CloseSession{Session: d.session.Session})
		h.mount(d)
	case n < 5:
		h.resolveOrphans(d, []meta.SessionID{d.session.Session}[:h.r.IntN(2)])
	case n < 12 && CheckNotMerging(h.view(), d.id) == nil:
		h.compact(d)
	default:
		h.do(&Reclaim{Budget: pick(h.r, []uint32{1, 7, 300})})
	}
}

func (h *scenario) resolveOrphans(d *modelDrive, pins []meta.SessionID) {
	orphans, err := h.space(d).Unresolved(h.view(), tree.Orphan{}, 1000)
	h.must(err)
	for _, o := range orphans {
		h.do(&ResolveOrphans{Drive: d.id, Orphans: []OrphanPins{{o.Ino, pins}}})
	}
}

func (h *scenario) prune() {
	stubs, err := UnusedStubs(func(fn func(kv.View) error) error { return fn(h.view()) })
	if !errs.Is(err, errs.Busy) { // a restore
		h.must(err)
		h.do(&DropStubs{stubs})
	}
	all, err := layers.All(h.view())
	h.must(err)
	for _, l := range all {
		for from := []byte{}; from != nil && l.Retired; {
			op := &Prune{Layer: l.ID}
			op.Keys, from, err = layers.NewSearch(h.view(), 50).FindUnreachable(l.ID, from)
			h.must(err)
			if len(op.Keys) > 0 && h.internal(op).Err == nil {
				h.counts["pruned"]++
			}
		}
	}
}

// runMerge returns nil if the leader was lost before the commit.
func (h *scenario) runMerge(target *modelDrive, from meta.Version, prefer meta.MergeSide) *meta.MergeReply {
	h.do(&BeginMerge{Drive: target.id, ID: 1, From: from})
	m, _, err := MergeInto(h.view(), target.id)
	h.must(err)
	if h.try(target, mkdir("while closed")) {
		h.t.Fatal("a closed drive was changed")
	}
	reply, err := m.Stage(h.view(), prefer, h.now(), func(page *StagePatch) error {
		cut := h.r.IntN(len(page.Records) + 1)
		h.do(&StagePatch{Drive: page.Drive, ID: page.ID, Records: page.Records[:cut]})
		page.Records = page.Records[cut:]
		h.background(pick(h.r, h.drives))
		if page.Commit && h.r.IntN(6) == 0 {
			return errs.E("", errs.NotLeader, "", nil)
		}
		h.do(page)
		if !page.Commit {
			h.counts["several pages"]++
		}
		return nil
	})
	for o := h.internal(&AdvanceMerge{target.id, 1}); o.Err != nil; o = h.internal(&AdvanceMerge{target.id, 1}) {
		wantKind(h.t, o, errs.Again)
		h.background(pick(h.r, h.drives))
		h.resolveOrphans(target, nil)
	}
	if errs.Is(err, errs.NotLeader) {
		h.counts["abandoned"]++
		return nil
	}
	if errs.Is(err, errs.Quota) && !m.IsRollback() {
		h.counts["merge over quota"]++
		return nil
	}
	h.must(err)
	return &reply
}

func (h *scenario) wantCounts(reply *meta.MergeReply, before, after directoryCopy) {
	h.t.Helper()
	n := map[meta.DiffKind]uint64{}
	for _, kind := range before.diff(after) {
		n[kind]++
	}
	if reply.Added != n[meta.DiffAdded] || reply.Modified != n[meta.DiffModified] || reply.Removed != n[meta.DiffRemoved] {
		h.t.Fatalf("reply %+v, want the counts %v", reply, n)
	}
}

func (h *scenario) rollback(d *modelDrive, to meta.Version) {
	reply := h.runMerge(d, to, "")
	if reply == nil {
		return
	}
	h.counts["rollback"]++
	h.copyMerges(d, to.Snapshot, "")
	h.wantCounts(reply, d.files, d.snapshots[to.Snapshot])
	d.files = h.wantFiles(h.space(d), d.snapshots[to.Snapshot])
	if names := d.files.splitLink(d.snapshots[to.Snapshot]); names != nil {
		h.t.Fatalf("a rollback has linked %q", names)
	}
	_, want := h.read(h.snapshot(to).Space())
	if _, got := h.read(h.space(d)); !maps.Equal(got, want) {
		h.t.Fatalf("times %v after a rollback, want %v", got, want)
	}
}

func (h *scenario) copyMerges(parent *modelDrive, from, to string) {
	for _, d := range h.drives {
		if d.parent == parent {
			d.merged[to] = d.merged[from]
		}
	}
}

func (h *scenario) merge(fork *modelDrive, prefer meta.MergeSide) {
	base := fork.origin
	if merged := fork.merged[""]; merged != nil {
		base = merged
	}
	want, wantConflicts := mergeCopies(base, fork.parent.files, fork.files, prefer)
	reply := h.runMerge(fork.parent, meta.Version{Drive: fork.id}, prefer)
	if reply == nil {
		return
	}
	var conflicts []string
	for _, c := range reply.Conflicts {
		conflicts = append(conflicts, string(c.Path))
		h.counts["conflict"]++
	}
	if !slices.Equal(conflicts, wantConflicts) || reply.Applied != (prefer != "" || conflicts == nil) {
		h.t.Fatalf("conflicts %q, want %q; applied %v", conflicts, wantConflicts, reply.Applied)
	}
	h.wantCounts(reply, fork.parent.files, want)
	if reply.Applied {
		h.counts["merged"]++
		got := h.wantFiles(h.space(fork.parent), want)
		for _, side := range []directoryCopy{fork.parent.files, fork.files} {
			if names := side.splitLink(got); names != nil && conflicts == nil && base.splitLink(fork.parent.files) == nil {
				h.t.Fatalf("a merge has split %q", names)
			}
		}
		fork.parent.files, fork.merged[""] = got, fork.files.clone()
	}
}

func (h *scenario) diff(from meta.Version, old directoryCopy) {
	to, files := h.version(pick(h.r, h.drives))
	changes, err := Diff(h.view(), &meta.DiffCall{From: from, To: to})
	h.must(err)
	got := map[string]meta.DiffKind{}
	for _, c := range changes {
		if c.Kind == meta.DiffRenamed {
			got[string(c.OldPath)], c.Kind = meta.DiffRemoved, meta.DiffAdded
			h.counts["rename"]++
		}
		got[string(c.Path)] = c.Kind
	}
	if want := old.diff(files); !maps.Equal(got, want) {
		h.t.Fatalf("diff from %v to %v: %v, want %v", from, to, got, want)
	}
}

func (h *scenario) verify() {
	for _, d := range h.drives {
		h.wantFiles(h.space(d), d.files)
		for name, files := range d.snapshots {
			h.wantFiles(h.snapshot(meta.Version{Drive: d.id, Snapshot: name}).Space(), files)
		}
	}
	h.must(tree.CheckBlocks(h.view(), h.problem))
	h.must(CheckFamilies(h.view(), h.problem))
}

func (h *scenario) collectAll() {
	for range 10_000 {
		all, err := history.All(h.view())
		h.must(err)
		if i := slices.IndexFunc(all, func(t *history.Timeline) bool { return !t.IsOn() && t.Freed <= t.Last }); i >= 0 {
			h.do(&ExpireHistory{Drive: all[i].Drive})
		} else if h.do(&Reclaim{Budget: 50}).(*meta.BytesResult).Data[0] == 1 {
			h.prune()
			h.verify()
			return
		}
	}
	h.t.Fatal("garbage collection does not end")
}

// deleteAll first leaves one fork, which must keep no more than it shows, and then nothing.
func (h *scenario) deleteAll() {
	h.serial++
	last := &modelDrive{id: meta.DriveID(h.serial), files: h.drives[0].files.clone()}
	h.do(&InitFork{Drive: last.id, From: meta.Version{Drive: h.drives[0].id}})
	h.add(last)
	for range 30 {
		h.changeFiles(last)
	}
	h.resolveOrphans(last, nil)
	for len(h.drives) > 1 {
		h.deleteDrive(pick(h.r, h.drives[:len(h.drives)-1]))
		h.collectAll()
	}
	stored, shown := 0, 0
	h.must(layers.EachValue(h.view(), 'E', func(_, _ []byte) error { stored++; return nil }))
	v, err := layers.Open(h.view(), layers.Point{Layer: h.space(last).Layer, Pin: layers.Head})
	h.must(err)
	h.must(v.Scan(append([]byte{'E'}, make([]byte, 8)...), nil, func(_, _ []byte) bool { shown++; return true }))
	if stored != shown {
		h.t.Errorf("%d extents are stored for a drive that has %d", stored, shown)
	}
	h.deleteDrive(last)
	h.collectAll()
	h.must(h.view().Scan(nil, nil, func(key, val []byte) bool {
		_, block, isBlock, err := tree.DecodeBlock(key, val)
		h.must(err)
		if block.State == tree.BlockLive || !isBlock && key[0] != spaceCounter && key[0] != spaceResidence && (Restorable(1, key) || key[0] == spacePatch || key[0] == spaceMergeReceipt) {
			h.t.Errorf("%q is left", key)
		}
		return true
	}))
}

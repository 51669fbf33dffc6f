package state

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// The histories of TestFamilyHistories, in which directory quotas also begin, change and end, and
// are counted late. Their counters agree with a walk of the model, and no operation exceeds one.
func TestDirQuotaHistories(t *testing.T) {
	need.Time(t)
	counts := map[string]int{}
	for seed := range uint64(*familySeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := newScenario(t, seed, counts)
			for step := range 1500 {
				switch d := pick(h.r, h.drives); {
				case step%150 == 0:
					h.verify() // with orphans and pending trims
				case step%50 == 0:
					h.compareQuotasWithWalk(d)
				case step%12 == 0:
					h.changeQuota(d)
				case step%3 == 0:
					h.changeWithinQuotas(d)
				default:
					h.step()
				}
			}
			h.deleteAll()
		})
	}
	for _, event := range []string{"merged", "rollback", "quota", "cross_device", "compared", "nested", "hard link", "forgotten"} {
		if counts[event] == 0 {
			t.Errorf("no history had the event %q", event)
		}
	}
}

func limitDir(drive meta.DriveID, dir string, bytes, files uint64) *SetDirQuota {
	return &SetDirQuota{SetQuota{Drive: drive, SetBytes: true, MaxBytes: bytes, SetFiles: true, MaxFiles: files}, dir}
}

func (h *scenario) changeQuota(d *modelDrive) {
	dirs := slices.DeleteFunc(d.files.paths(), func(p string) bool { return !d.files[p].isDir() })
	if p := pick(h.r, dirs); p != "/" {
		h.do(limitDir(d.id, p, pick(h.r, []uint64{0, 0, 9000, 1 << 20}), pick(h.r, []uint64{0, 0, 12, 1000})))
	}
	if h.quotaCount != nil {
		h.internal(h.quotaCount) // its drive may be gone
	}
	if list := h.countQuotas(d); len(list) > 0 {
		h.quotaCount = pick(h.r, list)
	}
}

func (h *scenario) countQuotas(d *modelDrive) (list []*CompleteDirQuota) {
	dirs, err := h.space(d).UncountedQuotas(h.view())
	h.must(err)
	for _, dir := range dirs {
		count, err := CountDirQuota(h.view(), d.id, dir, func() error { return nil })
		h.must(err)
		list = append(list, count)
	}
	return list
}

func (h *scenario) quotas(d *modelDrive) map[meta.Ino]meta.DirQuota {
	list, err := h.space(d).DirQuotas(h.view())
	h.must(err)
	quotas := map[meta.Ino]meta.DirQuota{}
	for _, q := range list {
		quotas[h.ino(d, q.Path)] = q
	}
	return quotas
}

func (h *scenario) changeWithinQuotas(d *modelDrive) {
	before := h.quotas(d)
	h.changeFiles(d)
	for dir, q := range h.quotas(d) {
		if old := before[dir]; q.MaxBytes > 0 && q.Bytes > max(q.MaxBytes, old.Bytes) || q.MaxFiles > 0 && q.Files > max(q.MaxFiles, old.Files) {
			h.t.Fatalf("%+v grew to %+v", old, q)
		}
	}
}

func (h *scenario) compareQuotasWithWalk(d *modelDrive) {
	for _, count := range h.countQuotas(d) {
		h.do(count)
	}
	h.do(&CloseSession{Session: d.session.Session})
	h.mount(d)
	h.do(&ReserveCredit{Session: d.session.Session})
	h.resolveOrphans(d, nil)
	for h.do(&Reclaim{Budget: 1000}).(*meta.BytesResult).Data[0] == 0 {
	}
	quotas := h.quotas(d)
	for _, q := range quotas {
		seen, bytes := map[meta.Ino]bool{}, uint64(0)
		for p := range d.files {
			if !strings.HasPrefix(p, q.Path+"/") {
				continue
			}
			attr, err := h.space(d).ResolvePath(h.view(), p)
			h.must(err)
			if seen[attr.Ino] {
				h.counts["hard link"]++
				continue
			}
			if _, nested := quotas[attr.Ino]; nested {
				h.counts["nested"]++
			}
			seen[attr.Ino], bytes = true, bytes+attr.Bytes
		}
		h.counts["compared"]++
		if q.Bytes != bytes || q.Files != uint64(len(seen)) || q.Counting {
			h.t.Fatalf("%+v, but a walk finds %d bytes in %d files", q, bytes, len(seen))
		}
	}
}

// tenants is a drive with the directories /team/a, /team/a/sub and /team/b.
type tenants struct {
	*scenario
	d *modelDrive
}

func newTenants(t *testing.T) tenants {
	h := &scenario{world: newWorld(t, 1), r: rand.New(rand.NewPCG(1, 1)), counts: map[string]int{}}
	h.do(&RaiseVersion{Version: meta.ClusterV3})
	h.do(&InitDrive{Drive: 1, Name: "d1"})
	w := tenants{h, h.add(&modelDrive{id: 1})}
	for _, p := range []string{"/team", "/team/a", "/team/a/sub", "/team/b"} {
		w.create(p, meta.ModeDir)
	}
	return w
}

func (w tenants) ok(op meta.Op) {
	w.t.Helper()
	if err := w.outcome(w.d, op).Err; err != nil {
		w.t.Fatal(err)
	}
}

func (w tenants) create(p string, mode uint32) meta.Ino {
	w.ok(&meta.Make{Parent: w.ino(w.d, path.Dir(p)), Name: path.Base(p), Mode: mode})
	return w.ino(w.d, p)
}

func (w tenants) file(p string, size int) meta.Ino {
	ino := w.create(p, meta.ModeRegular)
	w.ok(inline(ino, 0, w.text(size)))
	return ino
}

func (w tenants) limit(p string, bytes, files uint64) {
	w.do(limitDir(w.d.id, p, bytes, files))
	for _, count := range w.countQuotas(w.d) {
		w.do(count)
	}
}

func (w tenants) wantStatFS(p string, bytes, maxBytes uint64) {
	w.t.Helper()
	res, err := ReadIn(w.view(), w.d.id, w.ino(w.d, p), &meta.StatFS{})
	w.must(cmp.Or(err, w.space(w.d).Check(w.view(), w.problem)))
	if fs := res.(*meta.StatFSResult); fs.Bytes != bytes || fs.MaxBytes != maxBytes {
		w.t.Fatalf("%s has %d of %d bytes, want %d of %d", p, fs.Bytes, fs.MaxBytes, bytes, maxBytes)
	}
}

func TestStatFSShowsTheTightestQuota(t *testing.T) {
	w := newTenants(t)
	w.file("/team/a/f", 10)
	w.file("/team/b/f", 50)
	w.limit("/team/a", 100, 0)
	w.wantStatFS("/team/a/sub", 10, 100)
	w.wantStatFS("/team/b", 60, 0)
	w.limit("/team", 120, 0)
	w.wantStatFS("/team/a", 10, 70)
	w.wantStatFS("/team/b", 60, 120)
	w.do(&SetQuota{Drive: 1, SetBytes: true, MaxBytes: 65})
	w.wantStatFS("/team/a", 10, 15)
}

func TestOpenDeletedFileStaysInItsQuota(t *testing.T) {
	w := newTenants(t)
	w.limit("/team/a", 100, 0)
	open, other := w.file("/team/a/sub/f", 90), w.file("/team/a/g", 1)
	w.ok(&meta.Unlink{Parent: w.ino(w.d, "/team/a/sub"), Name: "f"})
	wantKind(t, w.outcome(w.d, inline(other, 1, w.text(10))), errs.Again)
	w.resolveOrphans(w.d, []meta.SessionID{w.d.session.Session})
	w.ok(&meta.Rmdir{Parent: w.ino(w.d, "/team/a"), Name: "sub"})
	w.resolveOrphans(w.d, nil)

	w.ok(&meta.Rmdir{Parent: w.ino(w.d, "/team"), Name: "b"}) // another tenant's delete delays no answer
	wantKind(t, w.outcome(w.d, inline(open, 90, w.text(10))), errs.Quota)
	wantKind(t, w.outcome(w.d, &meta.Fallocate{Ino: other, Len: 11}), errs.Quota)
	w.ok(inline(open, 90, w.text(9)))
	w.wantStatFS("/team/a", 100, 100)
	w.do(&CloseSession{Session: w.d.session.Session})
	w.wantStatFS("/team/a", 1, 100)
}

func TestMergeRespectsTheParentsDirQuota(t *testing.T) {
	w := newTenants(t)
	w.limit("/team/a", 100, 0)
	w.do(&InitFork{Drive: 2, Name: "fork", From: meta.Version{Drive: 1}})
	fork := tenants{w.scenario, w.add(&modelDrive{id: 2})}
	// The preview must not give new directories the numbers of existing inodes, such as the root.
	for _, dir := range []string{"/team/a/x", "/team/a/x/y", "/team/a/x/y/z"} {
		fork.create(dir, meta.ModeDir)
	}
	fork.file("/team/a/x/y/z/theirs", 60)
	fork.wantStatFS("/team/a", 60, 100)
	w.file("/team/a/ours", 41)
	if _, err := PreviewMerge(w.view(), 2, ""); !errs.Is(err, errs.Quota) || !strings.Contains(err.Error(), "/team/a") {
		t.Fatalf("got %v, want a refusal that names the directory", err)
	}
	w.limit("/team/a", 101, 0)
	for range 3 { // runMerge may lose its leader
		w.runMerge(w.d, meta.Version{Drive: 2}, "")
	}
	w.wantStatFS("/team/a", 101, 101)
}

func TestDirQuotasLeaveNoRecords(t *testing.T) {
	w := newTenants(t)
	w.limit("/team/a", 100, 0)
	w.limit("/team/b", 100, 0)
	file := w.file("/team/a/f", 20)
	change, _ := DecodeCreditChange(w.do(&ReserveCredit{Session: w.d.session.Session, Want: meta.Room{Bytes: 1000}}))
	if change.Granted.Amount.Bytes != 40 {
		t.Errorf("%+v, want half of what the fuller quota has left", change)
	}
	wantKind(t, w.outcome(w.d, inline(file, 20, w.text(41))), errs.Again)
	w.ok(&meta.Rmdir{Parent: w.ino(w.d, "/team"), Name: "b"})
	w.create("/team/b", meta.ModeDir)
	w.wantStatFS("/team/b", 20, 0)
	for p, kind := range map[string]errs.Kind{"/": errs.Invalid, "/team/c": errs.NotExist, "/team/a/f": errs.NotDir, "/team/..": errs.Invalid} {
		wantKind(t, w.internal(limitDir(1, p, 1, 1)), kind)
	}
	w.deleteDrive(w.d)
	w.collectAll()
	w.must(w.view().Scan([]byte{'G'}, []byte{'O'}, func(key, _ []byte) bool {
		t.Errorf("%q is left", key)
		return true
	}))
}

func TestCheckFindsAWrongDirQuota(t *testing.T) {
	w := newTenants(t)
	w.do(limitDir(1, "/team", 100, 0))
	count := w.countQuotas(w.d)[0]
	count.Count.Held.Bytes++
	w.do(count)
	var problems []string
	w.must(w.space(w.d).Check(w.view(), func(p string) { problems = append(problems, p) }))
	if len(problems) != 1 || !strings.Contains(problems[0], "1 bytes, want 0") {
		t.Errorf("problems: %q", problems)
	}
	w.limit("/team", 0, 0)
	w.limit("/team", 100, 0)
	w.wantStatFS("/team", 0, 100)
}

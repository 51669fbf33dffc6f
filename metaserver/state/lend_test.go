package state

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// readerOf opens a read-only session.
func (h *scenario) readerOf(drive meta.DriveID, subtree string) meta.Resume {
	open := meta.Open{Capability: meta.Capability{Drive: drive, Path: subtree, Mode: meta.ReadOnly}}
	copy(open.Nonce[:], h.text(16))
	s := h.do(&OpenSession{Open: open}).(*meta.SessionResult)
	return meta.Resume{Session: s.Session, Epoch: s.Epoch, Nonce: open.Nonce}
}

func regularPaths(files directoryCopy) []string {
	return slices.DeleteFunc(files.paths(), func(p string) bool { return files[p].mode&meta.ModeType != meta.ModeRegular })
}

// cloneBetween copies a file of any drive or snapshot over the start of a file of any drive.
func (h *scenario) cloneBetween() {
	source, target := pick(h.r, h.drives), pick(h.r, h.drives)
	version, files := h.version(source)
	if version.Snapshot != "" {
		source = &modelDrive{id: h.snapshot(version).Reader}
		h.do(&InitFork{Drive: source.id, From: version})
	}
	sources, targets := regularPaths(files), regularPaths(target.files)
	if len(sources) == 0 || len(targets) == 0 {
		return
	}
	from, to := pick(h.r, sources), pick(h.r, targets)
	op := &meta.Clone{Ino: h.ino(target, to), Len: meta.MaxSize, Source: h.ino(source, from), From: h.readerOf(source.id, path.Dir(from))}
	if o := h.outcome(target, op); o.Err != nil {
		wantKind(h.t, o, errs.Again) // a trim is pending
	} else if end := o.Result.(*meta.AttrResult).Off; end > 0 {
		target.files[to].write(0, files[from].data[:end], h.serial)
		h.counts["shared"]++
	}
	h.do(&CloseSession{Session: op.From.Session})
}

// This is TestFamilyHistories with copies between the drives.
func TestHistoriesWithClonesBetweenDrives(t *testing.T) {
	need.Time(t)
	for seed := range uint64(*familySeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := newScenario(t, seed, map[string]int{})
			h.do(&RaiseVersion{Version: meta.ClusterV6})
			for step := range 900 {
				h.step()
				if step%4 == 0 {
					h.cloneBetween()
				}
				if seed%2 == 1 && step%10 == 0 {
					h.changeTimeline(pick(h.r, h.drives))
				}
				if step%150 == 0 {
					h.collectAll()
				}
			}
			h.deleteAll()
			if h.counts["shared"] == 0 {
				t.Error("nothing was shared")
			}
		})
	}
}

// forkWithFile returns a new fork, whose file /lent has a block that the fork has written.
func (h *scenario) forkWithFile(id, parent meta.DriveID) (*modelDrive, meta.Ino) {
	d := &modelDrive{id: id}
	h.do(&InitFork{Drive: id, Name: fmt.Sprint("d", id), From: meta.Version{Drive: parent}})
	h.mount(d)
	h.try(d, &meta.Make{Parent: meta.RootIno, Name: "lent", Mode: meta.ModeRegular})
	h.scatter(d, new(copiedFile), h.ino(d, "/lent"), 2*int(id), 1)
	return d, h.ino(d, "/lent")
}

func TestCloneNeedsAReaderOfTheSource(t *testing.T) {
	h := newScenario(t, 0, map[string]int{})
	source, from := h.forkWithFile(2, 1)
	target, to := h.forkWithFile(3, 1)
	clone := func(reader meta.Resume) meta.Outcome {
		return h.outcome(target, &meta.Clone{Ino: to, Len: 100, Source: from, From: reader})
	}
	reader, closed := h.readerOf(source.id, "/"), h.readerOf(source.id, "/")
	h.do(&RaiseVersion{Version: meta.ClusterV5})
	wantKind(t, clone(reader), errs.Unsupported)
	h.do(&RaiseVersion{Version: meta.ClusterV6})
	_, err := new(clone(reader)).Unpack()
	h.must(err)

	h.do(&CloseSession{Session: closed.Session})
	h.do(&InitDrive{Drive: 4, Name: "unrelated"})
	for _, refused := range []meta.Resume{
		closed, h.readerOf(4, "/"),
		{Session: reader.Session, Epoch: reader.Epoch},
		{Session: reader.Session, Epoch: reader.Epoch + 1, Nonce: reader.Nonce},
	} {
		wantKind(t, clone(refused), errs.Unsupported)
	}
	h.try(source, mkdir("public"))
	wantKind(t, clone(h.readerOf(source.id, "/public")), errs.Access)

	h.do(&CreateSnapshot{Drive: source.id, Name: "s"})
	h.do(&BeginMerge{Drive: source.id, ID: 1, From: meta.Version{Drive: source.id, Snapshot: "s"}})
	wantKind(t, clone(reader), errs.Again)
}

func TestCloneOutlivesTheForksThatWroteIt(t *testing.T) {
	h := newScenario(t, 0, map[string]int{})
	h.do(&RaiseVersion{Version: meta.ClusterV6})
	child, _ := h.forkWithFile(2, 1)
	grandchild, from := h.forkWithFile(3, 2)
	target, to := h.forkWithFile(4, 1)
	h.try(target, &meta.Clone{Ino: to, Len: 100, Source: from, From: h.readerOf(grandchild.id, "/")})
	h.deleteDrive(child)
	h.deleteDrive(grandchild)
	h.collectAll()
	extents, err := Read(h.view(), target.id, &meta.ReadMap{Ino: to, Len: 100})
	h.must(err)
	writers, err := ForeignBlocks(h.view(), target.id, []*meta.MapResult{extents.(*meta.MapResult)})
	if got := slices.Sorted(maps.Values(writers)); err != nil || !slices.Equal(got, []meta.DriveID{2, 3}) {
		t.Errorf("the blocks are of the drives %v, %v", got, err)
	}
	h.deleteDrive(target)
	h.deleteAll()
}

// A merge that writes no mark must still leave the fork's blocks readable.
func TestMergedBlocksOutliveTheirFork(t *testing.T) {
	for name, options := range map[string]meta.MergeOptions{
		"all": {}, "path": {Path: "/lent"}, "exclude": {Exclude: []string{"other"}}, "fast-forward": {FastForward: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newScenario(t, 0, map[string]int{})
			h.do(&RaiseVersion{Version: meta.ClusterV7})
			parent := h.drives[0]
			fork, _ := h.forkWithFile(2, parent.id)
			h.do(&BeginMerge{Drive: parent.id, ID: 1, From: meta.Version{Drive: fork.id}})
			m, _, err := MergeInto(h.view(), parent.id)
			h.must(err)
			o := wholeFiles("")
			o.MergeOptions = options
			_, err = m.StageIf(h.view(), o, h.now(), nil, func(page *StagePatch) error { h.do(page); return nil })
			h.must(err)
			for o := h.internal(&AdvanceMerge{parent.id, 1}); o.Err != nil; o = h.internal(&AdvanceMerge{parent.id, 1}) {
				wantKind(t, o, errs.Again)
			}
			parent.files, _ = h.read(h.space(parent))
			h.deleteDrive(fork)
			h.collectAll()
			extents, err := Read(h.view(), parent.id, &meta.ReadMap{Ino: h.ino(parent, "/lent"), Len: 100})
			h.must(err)
			writers, err := ForeignBlocks(h.view(), parent.id, []*meta.MapResult{extents.(*meta.MapResult)})
			if got := slices.Collect(maps.Values(writers)); err != nil || !slices.Equal(got, []meta.DriveID{fork.id}) {
				t.Errorf("the blocks are of the drives %v, %v", got, err)
			}
			h.deleteAll()
		})
	}
}

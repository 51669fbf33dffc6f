package server

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// files returns the attributes of each path. The root is "".
func (g *memGroup) files() map[string]meta.Attr {
	get := func(op meta.Op) meta.Result {
		return must(read(g.view, func(v kv.View) (meta.Result, error) { return state.Read(v, memDrive, op) }))
	}
	all := map[string]meta.Attr{}
	var walk func(string, meta.Attr)
	walk = func(name string, a meta.Attr) {
		all[name] = a
		if a.IsDir() {
			for _, e := range get(&meta.ReadDir{Dir: a.Ino, Plus: true}).(*meta.DirResult).Entries {
				walk(path.Join(name, e.Name), e.Attr)
			}
		}
	}
	walk("", get(&meta.GetAttr{Ino: meta.RootIno}).(*meta.AttrResult).Attr)
	return all
}

func splitPath(files map[string]meta.Attr, name string) state.NameKey {
	dir, base := path.Split(name)
	return state.NameKey{Dir: files[strings.TrimSuffix(dir, "/")].Ino, Name: base}
}

// changeAtRandom tries operations, of which many fail.
func (g *memGroup) changeAtRandom(random *rand.Rand, count int) {
	for range count {
		files := g.files()
		paths := slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool { return strings.HasPrefix(name, "kept") })
		some := paths[random.IntN(len(paths))]
		ino, old, dir, name := files[some].Ino, splitPath(files, some), files[paths[random.IntN(len(paths))]].Ino, fmt.Sprint(random.IntN(4))
		ops := []meta.Op{
			&meta.Make{Parent: dir, Name: name, Mode: meta.ModeDir | 0o755},
			&meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular | 0o644},
			&meta.Link{Ino: ino, Parent: dir, Name: name},
			&meta.Write{Ino: ino, Extents: []meta.Extent{{Len: 1, Kind: meta.ExtentInline, Inline: []byte(name)}}},
			&meta.SetAttr{Ino: ino, Set: meta.SetMode, Mode: 0o700 + random.Uint32N(8)},
			&meta.Rename{OldParent: old.Dir, OldName: old.Name, NewParent: dir, NewName: name},
			&meta.Rename{OldParent: old.Dir, OldName: old.Name, NewParent: old.Dir, NewName: name},
			&meta.Unlink{Parent: old.Dir, Name: old.Name},
			&meta.Rmdir{Parent: old.Dir, Name: old.Name},
		}
		g.lastOp++
		_, _ = g.apply(state.Item{Session: g.session, Epoch: g.epoch, ID: g.lastOp, Acked: []meta.OpID{g.lastOp - 1}, Op: ops[random.IntN(len(ops))]})
	}
}

// checkRecalled fails unless recalled covers each name and inode that has changed, and little else.
func checkRecalled(t *testing.T, before, after map[string]meta.Attr, recalled *state.Touched) {
	names, inodes := [2]map[state.NameKey]meta.Ino{{}, {}}, [2]map[meta.Ino]meta.Attr{{}, {}}
	for i, files := range []map[string]meta.Attr{before, after} {
		for name, a := range files {
			names[i][splitPath(files, name)], inodes[i][a.Ino] = a.Ino, a
		}
	}
	for _, side := range names {
		for n := range side {
			_, dirExisted := inodes[0][n.Dir]
			if dirExisted && names[0][n] != names[1][n] && !slices.Contains(recalled.Names, n) && !slices.Contains(recalled.Inos, n.Dir) {
				t.Errorf("the name %v is not recalled", n)
			}
		}
	}
	for ino, a := range inodes[0] {
		if a != inodes[1][ino] && !slices.Contains(recalled.Inos, ino) && !(inodes[1][ino].Mode != 0 && a.IsDir() && slices.Contains(recalled.Dirs, ino)) {
			t.Errorf("inode %d is not recalled", ino)
		}
	}
	if slices.Contains(recalled.Inos, before["kept/file"].Ino) {
		t.Error("an unchanged file is recalled")
	}
}

// checkEvents fails unless a watcher that reads each reported path again ends up with the right files.
func checkEvents(t *testing.T, before, after map[string]meta.Attr, events []meta.Change) {
	for _, name := range slices.Concat(slices.Collect(maps.Keys(before)), slices.Collect(maps.Keys(after))) {
		a, b := before[name], after[name]
		unchanged := a.Mode == b.Mode && (a.IsDir() || a.DataVersion == b.DataVersion)
		if a.Ino == b.Ino && (unchanged || b.IsRegular() && b.Nlink > 1) { // a change of content is reported for one name
			continue
		}
		exists, reported := a.Ino != 0, false
		for _, e := range events {
			if e.Path == name {
				exists, reported = e.Op != meta.Removed, true
			} else if strings.HasPrefix(name, e.Path+"/") && (e.Op == meta.Created || e.Op == meta.Removed) {
				exists, reported = e.Op == meta.Created && b.Ino != 0, true
			}
		}
		if !reported || exists != (b.Ino != 0) {
			t.Errorf("%q was %+v and is %+v, but the events are %v", name, a, b, events)
		}
	}
	if slices.ContainsFunc(events, func(e meta.Change) bool { return e.Path == "kept/file" }) {
		t.Errorf("an unchanged file is reported: %v", events)
	}
}

func TestRollbackDisturbsWhatItChanges(t *testing.T) {
	need.Time(t)
	limited := 0
	for seed := range uint64(testsize.Of(150, 3000)) {
		g, random := newMemGroup(t), rand.New(rand.NewPCG(seed, 0))
		g.changeAtRandom(random, 80)
		g.make(g.make(meta.RootIno, "kept", meta.ModeDir), "file", meta.ModeRegular)
		g.commit(&state.CreateSnapshot{Drive: memDrive, Name: "early"})
		g.changeAtRandom(random, 25)
		m, f := &merger{group: g, ctx: t.Context(), clock: g.clock}, &feed{group: g}
		q := meta.FeedCall{Drive: memDrive, Path: "/", Recursive: true}
		start := must(f.next(t.Context(), q))
		q.Root, q.Cursor = start.Root, start.Cursor
		before := g.files()
		must(m.run(t.Context(), state.BeginMerge{Drive: memDrive, From: meta.Version{Drive: memDrive, Snapshot: "early"}}, tree.MergeOptions{}, true, ""))
		after := g.files()
		if len(g.recalled) != 1 {
			t.Errorf("%d attempts", len(g.recalled))
		} else if g.recalled[0] != nil {
			limited++
			checkRecalled(t, before, after, g.recalled[0])
		}
		checkEvents(t, before, after, must(f.next(t.Context(), q)).Changes)
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
	if limited < 75 {
		t.Errorf("only %d rollbacks left any leases", limited)
	}
}

func TestMergeStartsOverIfItChangesMore(t *testing.T) {
	for changes, wantAttempts := range []int{1, 2, 3, 4, 4} {
		g, m, begin, _ := newRollback(t)
		g.beforeSubmit = func(op state.Internal) error {
			if _, begins := op.(*state.BeginMerge); begins && len(g.recalled) <= changes {
				g.file(fmt.Sprint("meanwhile", len(g.recalled)))
			}
			return nil
		}
		reply, err := m.run(t.Context(), begin, tree.MergeOptions{}, true, "")
		if err != nil || !reply.Applied || len(g.files()) != 1 || len(g.recalled) != wantAttempts {
			t.Fatalf("%d changes: %+v, %v; %d files after %d attempts", changes, reply, err, len(g.files()), len(g.recalled))
		}
		if last := g.recalled[wantAttempts-1]; (last == nil) != (changes >= maxPredictions) {
			t.Errorf("%d changes: the last attempt recalls %+v", changes, last)
		}
	}
}

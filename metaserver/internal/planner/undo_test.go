package planner_test

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// historyWorld is a mergeWorld whose drive P keeps a history, and has sessions of the authors A, B and C.
// Each entry takes a second.
type historyWorld struct{ *mergeWorld }

func newHistoryWorld(t *testing.T, before string) historyWorld {
	w := historyWorld{newMergeWorld(t)}
	for _, author := range []string{"A", "B", "C"} {
		w.mount(author, 1, map[string]string{meta.LabelAuthor: author})
	}
	if before != "" {
		w.play(before)
	}
	w.do(&state.SetHistory{Drive: 1, Keep: int64(time.Hour)})
	return w
}

func (w historyWorld) options(q meta.RevertCall) tree.MergeOptions {
	q.Drive = 1
	return tree.MergeOptions{Prefer: q.Prefer, Revert: &q, Fork: "undo", Author: "admin", Via: "undo/" + q.By, Contents: tree.NewMergeContents(w)}
}

// revert returns the paths of the conflicts.
func (w historyWorld) revert(q meta.RevertCall) string {
	w.t.Helper()
	var conflicts []string
	w.wantRealPathsLogged(func() {
		for _, c := range w.runPatch(w.drives["P"], meta.Version{Drive: 1}, w.options(q)).Conflicts {
			conflicts = append(conflicts, string(c.Path))
		}
	})
	return strings.Join(slices.Compact(conflicts), " ")
}

// wantRealPathsLogged checks that a patch logs what it removes as it was named before, and all else as it is named after.
func (w historyWorld) wantRealPathsLogged(patch func()) {
	w.t.Helper()
	before := w.read(w.drives["P"])
	start := w.now() + 1
	patch()
	after := w.read(w.drives["P"])
	history, err := state.TimelineOf(w.view(), 1)
	w.must(err)
	page, err := history.Read(w.view(), &meta.TimelineCall{Selection: meta.Selection{Since: start}, Limit: meta.MaxTimelinePage})
	w.must(err)
	for _, e := range page.Entries {
		_, left := before[string(cmp.Or(e.OldPath, e.Path))]
		_, arrived := after[string(e.Path)]
		if e.Via != "" && (!left && (e.Op == meta.Removed || e.Op == meta.Renamed) || !arrived && e.Op != meta.Removed) {
			w.t.Errorf("the log has %s %s %s, with a path that did not exist", e.Op, e.OldPath, e.Path)
		}
	}
}

func by(author string) meta.RevertCall { return meta.RevertCall{Selection: meta.Selection{By: author}} }

func (w historyWorld) wantListing(want string) {
	w.t.Helper()
	if got := w.listing("P"); got != want {
		w.t.Errorf("the drive has %q, want %q", got, want)
	}
}

func (w historyWorld) append(author, p, line string) {
	attr, err := w.space(w.drives[author]).ResolvePath(w.view(), p)
	w.must(err)
	w.call(w.drives[author], &meta.Write{Ino: attr.Ino, Extents: []meta.Extent{{Kind: meta.ExtentInline, Off: attr.Size, Len: uint32(len(line) + 1), Inline: []byte(line + "\n")}}})
}

func TestUndo(t *testing.T) {
	for name, tt := range map[string]struct{ steps, path, want, conflicts string }{
		"edits and new files":              {steps: "A put d/f 9; A put n 1; B put m 2", want: "d/e/g=4 d/f=123 m=2"},
		"rm -r":                            {steps: "B put d/b 7; B put d/f 1234; A rm d/b; A rm d/f; A rm d/e/g; A rm d/e; A rm d", want: "d/b=7 d/e/g=4 d/f=1234"},
		"rm -r after others removed":       {steps: "A put x 1; B rm d/f; A rm d/e/g; A rm d/e; A rm d", want: "d/e/g=4"},
		"others make the directory again":  {steps: "A rm d/e/g; A rm d/e; B put d/e/h 5; A put d/e/i 6", want: "d/e/g=4 d/e/h=5 d/f=123"},
		"others remove the emptied parent": {steps: "A rm d/e/g; B rm d/e", want: "d/e/g=4 d/f=123"},
		"and the author makes it again":    {steps: "A rm d/e/g; B rm d/e; A put d/e/n 1", want: "d/e/g=4 d/f=123"},
		"one file of an rm -r":             {steps: "A rm d/f; A rm d/e/g; A rm d/e; A rm d", path: "/d/e/g", want: "d/e/g=4"},
		"others append afterwards":         {steps: "A put d/f x; B put d/f xy", want: "d/e/g=4 d/f=123y"},
		"others edit in between":           {steps: "A put d/f a123; B put d/f a123b; A put d/f a1c23b; C put d/f a1c23bd", want: "d/e/g=4 d/f=123bd"},
		"others edit the same line":        {steps: "A put d/f 1a3; B put d/f 1b3", conflicts: "/d/f"},
		"the same line in between":         {steps: "A put d/f 1a3; B put d/f 1b3; A put d/f 1c3", conflicts: "/d/f"},
		"others edit the next line":        {steps: "A put d/f 1a3; B put d/f 1ab", conflicts: "/d/f"},
		"others rename it and save":        {steps: "A put d/f a123; B mv d/f h; B save h a123b", want: "d/e/g=4 h=123b"},
		"others rebuild a cache":           {steps: "A put d/x.o 1; B put d/x.o 2; A put d/x.o 3; B put d/x.o 4; A put d/f 1", want: "d/e/g=4 d/f=123 d/x.o=4"},
		"others edit a new file":           {steps: "A put n 1; B put n 12", conflicts: "/n"},
		"others use a new directory":       {steps: "A put n/m/a 1; B put n/m/b 2", want: "d/e/g=4 d/f=123 n/m/b=2"},
		"a renamed directory":              {steps: "A mv d x; B put x/f 1234; B put x/n 5; A put x/e/g 6", want: "d/e/g=4 d/f=1234 d/n=5"},
		"others rename the directory":      {steps: "A put d/f 1; B mv d x; A put x/e/g 5; C mv x/e y", want: "x/f=123 y/g=4"},
		"others rename the file":           {steps: "A put d/f 1; B mv d/f h", want: "d/e/g=4 h=123"},
		"they rename it in between":        {steps: "A put d/f a123; B mv d/f h; A put h a123b", want: "d/e/g=4 h=123"},
		"lines for a file that goes":       {steps: "A mv d/f d/e/g; B put d/e/g 1239", conflicts: "/d/e/g"},
		"a rename over another file":       {steps: "A mv d/f d/e/g", want: "d/e/g=4 d/f=123"},
		"a rename out of the path":         {steps: "A mv d/f h; A put n 1", path: "/h", want: "d/e/g=4 d/f=123 n=1"},
		"a save through a temporary file":  {steps: "B put d/f 1234; A put t a1234; A mv t d/f", path: "/d/f", want: "d/e/g=4 d/f=1234"},
		"a rename of another's file":       {steps: "A put t 1; A rm t; B put t 2; A mv t h", path: "/h", want: "d/e/g=4 d/f=123 t=2"},
		"a rename of an edited file":       {steps: "A put t 1; B put t 12; A mv t h", path: "/h", want: "d/e/g=4 d/f=123 t=12"},
		"another file had the old name":    {steps: "B put y/t 2; A put x/t 1; B mv x z; B mv y x; A mv x/t h", path: "/h", want: "d/e/g=4 d/f=123 x/t=2 z/t=1"},
		"a save that misses an append":     {steps: "A put t a123; B put d/f 1234; A mv t d/f; B put d/f a1235", want: "d/e/g=4 d/f=12345"},
		"mode and content":                 {steps: "A chmod d/f; B put d/f 1234; A put d/f 01234", want: "d/e/g=4 d/f=1234"},
		"hard links":                       {steps: "B ln d/f l; A put l a123; B put d/f a123b", want: "d/e/g=4 d/f=123b l=123b"},
		"the same line under two names":    {steps: "B ln d/f l; A put l 1a3; B put d/f 1b3", conflicts: "/d/f"},
		"a newer hard link":                {steps: "A put n 1; B put h 5; B ln h l; A rm l", want: "d/e/g=4 d/f=123 h=5 l=5"},
		"nested renames":                   {steps: "A put d/e/n 1; A mv d x; A mv x/e x/y", want: "d/e/g=4 d/f=123"},
		"a database and its journal":       {steps: "A db db 2; B put db-wal 3; A rm db-wal", conflicts: "/db-wal"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newHistoryWorld(t, "P put d/f 123; P put d/e/g 4")
			w.play(tt.steps)
			before, call := w.listing("P"), by("A")
			call.Path = meta.RawPath(tt.path)
			if got := w.revert(call); got != tt.conflicts {
				t.Errorf("conflicts %q, want %q", got, tt.conflicts)
			}
			w.wantListing(cmp.Or(tt.want, before))
			if tt.conflicts == "" {
				w.revert(by("undo/A"))
				w.wantListing(before)
			}
		})
	}
}

func TestUndoOptions(t *testing.T) {
	const steps = "A put f a234a; A put log/x 1; B put f b234a; B put log/x 2; A put f c234a; A put log/x 3"
	for want, options := range map[string]meta.MergeOptions{
		".gitignore=log f=12345 log/x=3": {StrategyOption: meta.MergeTheirs, Exclude: []string{"log/"}},
		".gitignore=log f=b2345 log/x=3": {StrategyOption: meta.MergeOurs, Gitignore: true},
	} {
		w := newHistoryWorld(t, "P put f 12345")
		w.play("P line .gitignore log; " + steps)
		o := w.options(by("A"))
		o.MergeOptions = options
		if reply := w.runPatch(w.drives["P"], meta.Version{Drive: 1}, o); !reply.Applied || len(reply.Conflicts) != 1 {
			t.Errorf("%+v: %+v", options, reply)
		}
		w.wantListing(want)
	}
}

func TestExcludedFilesKeepTheirDirectory(t *testing.T) {
	for _, isRestore := range []bool{false, true} {
		w := newHistoryWorld(t, "P put f 1")
		w.index += 10
		call := meta.RevertCall{At: w.now(), Prefer: meta.MergeTheirs}
		w.index += 10
		w.play("A put d/s/k.env 2; A put d/s/a 3; A mv f d/f; A put e/b 4")
		if !isRestore {
			call = by("A")
		}
		o := w.options(call)
		o.Exclude = []string{"*.env"}
		w.runPatch(w.drives["P"], meta.Version{Drive: 1}, o)
		w.wantListing("d/s/k.env=2 f=1")
	}
}

func TestUndoLeavesOutputsOutOfDate(t *testing.T) {
	w := newHistoryWorld(t, "P put a.c 1; P put b.c 1; P put all.o 11; P put b.c 2")
	w.play("A put all.o 12")
	w.revert(by("A"))
	if files := w.read(w.drives["P"]); files["/all.o"].Mtime >= files["/b.c"].Mtime {
		t.Error("the old output is newer than a source that it does not have")
	}
}

func TestUndoKeepsTheObjectsOfANewerRepository(t *testing.T) {
	const create = "X put r/.git/HEAD h; X put r/.git/objects/aa/1 1; X put r/.git/refs/tags/a 1"
	for _, steps := range []string{
		"A put n 1; " + strings.ReplaceAll(create, "X", "C") + "; A put r/.git/objects/bb/2 2; B put r/.git/refs/tags/b 2",
		strings.ReplaceAll(create, "X", "A") + "; A put r/.git/objects/bb/2 2; B put r/.git/objects/cc/3 3; B put r/.git/index 1; A put r/.git/index 2",
	} {
		w := newHistoryWorld(t, "")
		w.play(steps)
		conflicts, got := w.revert(by("A")), w.listing("P")
		if !strings.Contains(got, "HEAD=h") || !strings.Contains(got, "aa/1=1") || !strings.Contains(got, "bb/2=2") {
			t.Errorf("%s: the drive has %q, after the conflicts %q", steps, got, conflicts)
		}
	}
}

func TestUndoTakesNothingBackTwice(t *testing.T) {
	w := newHistoryWorld(t, "P put f 1; P put log 1; P put g 123")
	w.play("A rm f; A put log 12; A put d/n 1; A put g a123")
	w.index += 10
	late := by("A")
	late.Since = w.now()
	w.play("A put g a123b")
	w.revert(late)
	w.wantListing("d/n=1 g=a123 log=12")
	w.revert(by("A"))
	w.wantListing("f=1 g=123 log=1")
	w.revert(by("undo/A"))
	w.wantListing("d/n=1 g=a123b log=12")
	w.revert(by("A"))
	w.play("B rm f; B put log 12; B put d/n 1")
	for _, call := range []meta.RevertCall{late, by("A")} {
		if conflicts := w.revert(call); conflicts != "" {
			t.Errorf("conflicts %q", conflicts)
		}
		w.wantListing("d/n=1 g=123 log=12")
	}
}

func TestRepeatedUndo(t *testing.T) {
	const save = "A put d/t 12; A mv d/t d/f; "
	for name, tt := range map[string]struct{ before, firstPath, after, want string }{
		"others have renamed the file":    {before: save + "B mv d/f d/g", want: "d/g=1"},
		"the first had a path":            {before: save + "A put n 2; B mv d/f d/g", firstPath: "/d", want: "d/g=1"},
		"others rename it in between":     {before: save + "B mv d/f d/g; A put d/g 13", want: "d/g=1"},
		"others use a name again":         {before: save + "A put n 2; B rm n", after: "B put n 3", want: "d/f=1 n=3"},
		"others remove their replacement": {before: "A put n 2; A rm d/f; B put d/f 1", after: "B rm d/f"},
		"the author goes on":              {before: save + "B mv d/f d/g", after: "A put d/g 13; B put n 4", want: "d/g=1 n=4"},
	} {
		t.Run(name, func(t *testing.T) {
			w, first := newHistoryWorld(t, "P put d/f 1"), by("A")
			w.play(tt.before)
			first.Path = meta.RawPath(tt.firstPath)
			conflicts := w.revert(first)
			if tt.after != "" {
				w.play(tt.after)
			}
			if conflicts += w.revert(by("A")); conflicts != "" {
				t.Errorf("conflicts %q", conflicts)
			}
			w.wantListing(tt.want)
		})
	}
}

func TestUndoWithASide(t *testing.T) {
	for side, want := range map[meta.MergeSide]string{meta.MergeOurs: "f=1b3", meta.MergeTheirs: "f=123"} {
		w := newHistoryWorld(t, "P put f 123")
		w.play("A put f 1a3; B put f 1b3; A put n 1")
		call := by("A")
		call.Prefer = side
		w.revert(call)
		w.wantListing(want)
	}
}

func TestUndoKeepsAFileWhoseOldNameIsTaken(t *testing.T) {
	w := newHistoryWorld(t, "P put f 1; P put d/g 2")
	w.play("A mv f h; A mv d e; A put n 3; B put f 4; B put d 5")
	call := by("A")
	call.Prefer = meta.MergeOurs
	w.revert(call)
	w.wantListing("d=5 e/g=2 f=4 h=1")
}

func TestUndoSince(t *testing.T) {
	w := newHistoryWorld(t, "")
	w.play("A put f 1")
	w.index += 10
	call := by("A")
	call.Since = w.now()
	w.play("A put f 12; A put g 3")
	w.revert(call)
	w.wantListing("f=1")
}

func TestSubtreeCannotReachOutsideItsHistory(t *testing.T) {
	w := newHistoryWorld(t, "P put in/f 1; P put out/g 2")
	w.play("A mv out/g in/g; B put in/f 3; C mv in/f out/f")
	for _, s := range []meta.Selection{{By: "B", Root: "/in"}, {By: "A", Root: "/in"}, {By: "A", Root: "/in", Path: "/in/../out"}} {
		if _, err := state.PreviewRevert(w.view(), w.options(meta.RevertCall{Selection: s})); !errs.Is(err, errs.Access) {
			t.Errorf("%+v: %v", s, err)
		}
	}
}

func TestDiffByAuthor(t *testing.T) {
	w := newHistoryWorld(t, "P put f 123; P put g 4; P put h 5")
	w.play("A put f a123; B put f a123b; A put f a1c23b; A mv g i; B rm h")
	changes, err := state.DiffWith(w.view(), &meta.DiffCall{To: meta.Version{Drive: 1}, By: "A"}, tree.NewMergeContents(w))
	w.must(err)
	if len(changes) != 2 || string(changes[0].OldFile.Data) != "1\n2\n3\nb\n" || changes[1].Kind != meta.DiffRenamed {
		t.Fatalf("%+v", changes)
	}
	file, err := state.SmallFile(w.view(), &meta.ReadFileCall{Version: meta.Version{Drive: 1}, Past: changes[0].NewFile})
	if err != nil || w.blocks[file.Blocks[0].ID] != "a\n1\nc\n2\n3\nb\n" {
		t.Errorf("%+v, %v", file, err)
	}
}

func TestRestoreFromHistory(t *testing.T) {
	for p, want := range map[string]string{
		"/d/e/g": "d/e/g=4 d/f=9 d/n=8 db=7 db-wal=6", "d": "d/e/g=4 d/f=123 db=7 db-wal=6", "/db": "d/f=9 d/n=8 db=5", "/": "d/e/g=4 d/f=123 db=5",
	} {
		w := newHistoryWorld(t, "P put d/f 12")
		w.play("A put d/f 123; B put d/e/g 4; B db db 5")
		w.index += 10
		call := meta.RevertCall{Selection: meta.Selection{Path: meta.RawPath(p)}, At: w.now()}
		w.play("A put d/f 9; B rm d/e/g; B rm d/e; C put d/n 8; C db db 7; C put db-wal 6")
		if reply, err := state.PreviewRevert(w.view(), w.options(call)); err != nil || reply.Moment != call.At {
			t.Errorf("%+v, %v", reply, err)
		}
		w.revert(call)
		w.wantListing(want)
	}
}

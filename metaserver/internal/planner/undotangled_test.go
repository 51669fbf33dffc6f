package planner_test

import (
	"fmt"
	"math/rand/v2"
	"path"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Three names make renames, links, undos and restores collide. Each plan must end, and leave a valid drive.
func TestUndoOfTangledHistories(t *testing.T) {
	seeds := []uint64{26, 2112, 2213, 5084} // a hard link, and three cycles of directories
	for seed := range uint64(*undoSeeds / 3) {
		seeds = append(seeds, 10000+seed)
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newHistoryWorld(t, "P put a/b/c 1; P put b/a/c 2; P put c 3")
			r, times := rand.New(rand.NewPCG(seed, 7)), []int64{w.now() + 1}
			for range 6 + seed%30 {
				w.tangle(r, pick(r, []string{"A", "A", "B"}), times, seed%2 == 0)
				times = append(times, w.now())
			}
			for _, author := range []string{"A", "B"} {
				for _, side := range mergeSides {
					w.canRevert(meta.RevertCall{Selection: meta.Selection{By: author}, Prefer: side})
				}
			}
		})
	}
}

var mergeSides = []meta.MergeSide{"", meta.MergeOurs, meta.MergeTheirs}

func (w historyWorld) canRevert(call meta.RevertCall) bool {
	_, err := state.PreviewRevert(w.view(), w.options(call))
	if errs.Is(err, errs.Stale) || errs.Is(err, errs.Corrupt) {
		w.t.Errorf("%+v: %v", call, err)
	}
	return err == nil
}

// tangle tries one random operation. Without times, that is no undo or restore.
func (w historyWorld) tangle(r *rand.Rand, author string, times []int64, links bool) {
	d := w.drives[author]
	files := w.read(d)
	dirs := []string{"/"}
	for _, p := range pathsOf(files) {
		if files[p].IsDir() {
			dirs = append(dirs, p)
		}
	}
	from, dir, name := pick(r, append(pathsOf(files), "/")), pick(r, dirs), pick(r, []string{"a", "b", "c"})
	to, oldParent, parent := path.Join(dir, name), w.ino(d, path.Dir(from)), w.ino(d, dir)
	switch kind := r.IntN(14); {
	case kind < 5 && from != "/":
		w.try(d, &meta.Rename{OldParent: oldParent, OldName: path.Base(from), NewParent: parent, NewName: name})
	case kind < 7:
		w.try(d, &meta.Make{Parent: parent, Name: name, Mode: meta.ModeDir | 0o755})
	case kind < 9 && from != "/":
		if !w.try(d, &meta.Unlink{Parent: oldParent, Name: path.Base(from)}) {
			w.try(d, &meta.Rmdir{Parent: oldParent, Name: path.Base(from)})
		}
	case kind < 11:
		if f, exists := files[to]; !exists || !f.IsDir() {
			w.put(d, to, fmt.Sprintln(len(times)-1))
		}
	case kind == 11 && links:
		w.try(d, &meta.Link{Ino: w.ino(d, from), Parent: parent, Name: name})
	case kind > 11 && times != nil:
		call := by(pick(r, []string{"A", "A", "B", "undo/A"}))
		call.Prefer = pick(r, mergeSides)
		if r.IntN(3) == 0 {
			call.Path = meta.RawPath(to)
		}
		if r.IntN(4) == 0 {
			call.Since = pick(r, times)
		} else if r.IntN(5) == 0 {
			call.At, call.By = pick(r, times), ""
		}
		if w.canRevert(call) {
			w.revert(call)
		}
	}
}

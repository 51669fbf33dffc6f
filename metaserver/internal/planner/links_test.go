package planner_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// Each case starts with a directory d and a file x with the text 0, which the parent P either
// had before the fork F, or got by a merge.
func TestMergeKeepsHardLinks(t *testing.T) {
	for _, c := range []struct {
		steps  string
		prefer meta.MergeSide // if there is a conflict
		want   string         // all names of each file, and its text
	}{
		{"F ln x d/y; merge; F mv d e", "", "/e/y,/x=0"},
		{"F ln x d/y; merge; F mv d e; P rm d/y", "", "/e/y,/x=0"},
		{"P ln x y; F line x 1", "", "/x,/y=1"},
		{"F ln x y; P line x 1", "", "/x,/y=1"},
		{"F ln x y; P ln x z", "", "/x,/y,/z=0"},
		{"F mv x y; P ln x z", "", "/y,/z=0"},
		{"P ln x y; F create n; F line n 1; F mv n x", "", "/x=1 /y=0"},
		{"P mv x p; F mv x f; merge; F ln f g", "", "/f,/g=0 /p=0"},
		{"P mv x p; F mv x f; merge; F line f 1", "", "/f=1 /p=0"},
		{"P create n; F create n; F ln n m", "", "/m,/n="},
		{"P ln x y; P line x 1; F ln x z; F line x 2", meta.MergeOurs, "/x,/y,/z=1"},
		{"P ln x y; P line x 1; F ln x z; F line x 2", meta.MergeTheirs, "/x,/y,/z=2"},
	} {
		for _, start := range []string{"P mkdir d; P create x; P line x 0; fork; ", "fork; F mkdir d; F create x; F line x 0; merge; "} {
			t.Run(start+c.steps, func(t *testing.T) {
				w := newMergeWorld(t)
				steps := strings.ReplaceAll(start+c.steps+"; merge", "merge", "merge whole "+string(c.prefer))
				if conflicts := w.play(steps); (conflicts != nil) != (c.prefer != "") {
					t.Errorf("conflicts: %q", conflicts)
				}
				files := w.read(w.drives["P"])
				for want := range strings.FieldsSeq(c.want) {
					f := files[want[:strings.IndexAny(want, ",=")]]
					names := slices.DeleteFunc(pathsOf(files), func(p string) bool { return files[p].Ino != f.Ino })
					if got := strings.Join(names, ",") + "=" + f.data; got != want {
						t.Errorf("got %s, want %s", got, want)
					}
				}
			})
		}
	}
}

// linkGroups describes each file by its text, its times and all its names.
func linkGroups(files map[string]*storedFile) (groups []string) {
	for _, path := range pathsOf(files) {
		f := files[path]
		names := slices.DeleteFunc(pathsOf(files), func(p string) bool { return files[p].Ino != f.Ino })
		groups = append(groups, fmt.Sprint(names, f.data, " ", f.Mtime, f.Ctime))
	}
	return groups
}

// newWorldWithCopy uses a restore to give a drive two inodes with one identity: /a and /z.
func newWorldWithCopy(t *testing.T) historyWorld {
	w := newHistoryWorld(t, "")
	w.play("A put z 1")
	w.index += 10
	restore := meta.RevertCall{Selection: meta.Selection{Path: "/z"}, At: w.now()}
	w.play("B mv z a")
	w.revert(restore)
	return w
}

// Rollbacks must keep a file and its copy apart, whichever name each has by then.
func TestRollbackKeepsCopiesApart(t *testing.T) {
	for seed := range uint64(testsize.Of(30, 1000)) {
		rng, w := rand.New(rand.NewPCG(seed, 0)), newWorldWithCopy(t)
		d, names := w.drives["P"], []string{"a", "b", "z"}
		var snapshots [][]string
		for step := range 30 {
			w.do(&state.CreateSnapshot{Drive: 1, Name: fmt.Sprint("s", step)})
			files := w.read(d)
			snapshots = append(snapshots, linkGroups(files))
			from, to := names[rng.IntN(3)], names[rng.IntN(3)]
			switch f, kind := files["/"+from], rng.IntN(5); {
			case f != nil && kind == 0:
				w.move(d, "/"+from, "/"+to)
			case f != nil && kind == 1:
				w.try(d, &meta.Link{Ino: f.Ino, Parent: meta.RootIno, Name: to})
			case f != nil && kind == 2:
				w.remove(d, "/"+from)
			default:
				n := rng.IntN(len(snapshots))
				w.runPatch(d, meta.Version{Drive: 1, Snapshot: fmt.Sprint("s", n)}, tree.MergeOptions{})
				if got := linkGroups(w.read(d)); !slices.Equal(got, snapshots[n]) {
					t.Fatalf("seed %d, step %d: the drive has %q, want %q", seed, step, got, snapshots[n])
				}
			}
		}
	}
}

// A name that a restore or an undo brings back must not become a hard link to a copy of its file.
func TestRevertKeepsCopiesApart(t *testing.T) {
	for _, removal := range []string{"C rm a", "C rm b", "C rm z", "C rm a; C rm b", "C rm z; C rm b", "C rm a; C rm b; C mv z a", "C rm z; C rm b; C mv a z"} {
		for _, linked := range []string{"/a", "/z"} {
			for _, kind := range []string{"undo", "restore"} {
				t.Run(fmt.Sprint(kind, " of ", removal, " with a link to ", linked[1:]), func(t *testing.T) {
					w := newWorldWithCopy(t)
					d := w.drives["P"]
					w.try(d, &meta.Link{Ino: w.read(d)[linked].Ino, Parent: meta.RootIno, Name: "b"})
					w.index += 10
					call := meta.RevertCall{Selection: meta.Selection{Path: "/"}, At: w.now()}
					if kind == "undo" {
						call = meta.RevertCall{Selection: meta.Selection{By: "C"}}
					}
					w.play(removal)
					conflicts := w.revert(call)
					f := w.read(d)
					if conflicts != "" || f["/a"] == nil || f["/b"] == nil || f["/z"] == nil || f["/a"].Ino == f["/z"].Ino || f["/b"].Ino != f[linked].Ino {
						t.Errorf("the drive has %q, with conflicts at %q", linkGroups(f), conflicts)
					}
				})
			}
		}
	}
}

// Shared pages take an inode's number and DataVersion for the identity of its content.
func TestRollbackRepeatsNoDataVersion(t *testing.T) {
	w, seen := newMergeWorld(t), map[[2]uint64]bool{}
	for _, steps := range []string{"P put a 1; P snapshot", "P put a 2", "P rollback", "P put a 3", "P rm a; P rollback", "P put a 4"} {
		w.play(steps)
		f := w.read(w.drives["P"])["/a"]
		version := [2]uint64{uint64(f.Ino), f.DataVersion}
		if seen[version] {
			t.Errorf("after %q, inode %d has version %d again", steps, f.Ino, f.DataVersion)
		}
		seen[version] = true
	}
}

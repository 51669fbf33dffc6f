package state

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

var linkSeeds = flag.Uint64("links.seeds", 60, "histories of TestRandomHardLinksAreUndone")

// linkListing is listing with all names of each file together, as in "a,b=1 c=2".
func (w historyWorld) linkListing() string {
	names, states := map[meta.Ino][]string{}, map[meta.Ino]string{}
	for item := range strings.FieldsSeq(w.listing("P")) {
		end := strings.IndexAny(item, "*=")
		ino := w.ino(w.drives["P"], "/"+item[:end])
		names[ino], states[ino] = append(names[ino], item[:end]), item[end:]
	}
	for ino := range states {
		states[ino] = strings.Join(names[ino], ",") + states[ino]
	}
	return strings.Join(slices.Sorted(maps.Values(states)), " ")
}

func (w historyWorld) wantReverted(call meta.RevertCall, want string) {
	w.t.Helper()
	before := w.linkListing()
	if conflicts, got := w.revert(call), w.linkListing(); conflicts != "" || got != want {
		w.t.Fatalf("%s of %q gives %q with the conflicts %q, want %q", call.Via(), before, got, conflicts, want)
	}
}

// playLinks runs steps such as "A ln a b" and "A add a 1", each after a pause. It ignores the steps that are impossible.
func (w historyWorld) playLinks(steps string, pause time.Duration) {
	for step := range strings.SplitSeq(steps, "; ") {
		words := strings.Fields(step)
		d, from, last := w.drives[words[0]], "/"+words[2], words[len(words)-1]
		f, err := w.space(d).ResolvePath(w.view(), from)
		if err != nil && words[1] != "create" {
			continue
		}
		dir, toDir := w.ino(d, path.Dir(from)), w.ino(d, path.Dir("/"+last))
		w.skew += int64(pause - time.Second)
		w.try(d, map[string]meta.Op{
			"create": &meta.Make{Parent: dir, Name: path.Base(from), Mode: meta.ModeRegular | 0o644},
			"add":    inline(f.Ino, f.Size, last+"\n"),
			"empty":  &meta.SetAttr{Ino: f.Ino, Set: meta.SetSize},
			"chmod":  &meta.SetAttr{Ino: f.Ino, Set: meta.SetMode, Mode: f.Mode&0o777 ^ 0o111},
			"ln":     &meta.Link{Ino: f.Ino, Parent: toDir, Name: path.Base(last)},
			"mv":     &meta.Rename{OldParent: dir, OldName: path.Base(from), NewParent: toDir, NewName: path.Base(last)},
			"rm":     &meta.Unlink{Parent: dir, Name: path.Base(from)},
		}[words[1]])
	}
}

const linkedFiles = "P put a 1; P put d/x 2; P ln a d/b"

var (
	historyVersions = []meta.ClusterVersion{meta.ClusterV4, meta.ClusterV5, meta.ClusterV6}
	pauses          = []time.Duration{time.Millisecond, meta.HistoryInterval}
)

func TestUndoOfHardLinks(t *testing.T) {
	for steps, want := range map[string]string{
		"A ln d/x l; A empty d/x; A add d/x 3":        "",
		"A ln d/x l; A add d/x 3; A rm l":             "",
		"A create n; A add n 3; A ln n m; A add n 4":  "",
		"A add a 3; A rm d/b; A add a 4; A rm a":      "",
		"A create t; A mv t a; A chmod d/b":           "",
		"B add d/x 3; A ln d/x l":                     "a,d/b=1 d/x=23",
		"A ln d/x l; B add l 3":                       "a,d/b=1 d/x=23",
		"A rm d/b; B add a 3":                         "a,d/b=13 d/x=2",
		"A rm d/b; B add a 3; A add a 4; B ln a c":    "a,c,d/b=13 d/x=2",
		"A add d/x 3; B ln d/x l":                     "a,d/b=1 d/x,l=2",
		"A add d/x 3; B ln d/x l; A add l 4":          "a,d/b=1 d/x,l=2",
		"A add a 3; B rm a":                           "d/b=1 d/x=2",
		"A add a 3; B rm d/b":                         "a=1 d/x=2",
		"A add a 3; B mv a c; B mv d e":               "c,e/b=1 e/x=2",
		"A rm d/b; B mv a c":                          "c,d/b=1 d/x=2",
		"A add a 3; B rm d/b; B add a 4":              "a=14 d/x=2",
		"A chmod d/x; B add a 3; A mv a c; B add c 4": "a,d/b=134 d/x=2",
	} {
		for _, version := range historyVersions {
			for _, pause := range pauses {
				t.Run(fmt.Sprintf("%s/%d/%v", steps, version, pause), func(t *testing.T) {
					w := newHistoryWorldAt(t, version, linkedFiles)
					w.playLinks(steps, pause)
					after := w.linkListing()
					w.wantReverted(by("A"), cmp.Or(want, "a,d/b=1 d/x=2"))
					w.wantReverted(meta.RevertCall{Redo: true}, after)
				})
			}
		}
	}
}

func TestEachNameOfAFileHasItsChanges(t *testing.T) {
	for _, name := range []meta.RawPath{"/a", "/d/b", "/d"} {
		w := newHistoryWorld(t, linkedFiles)
		ino := w.ino(w.drives["P"], "/a")
		w.playLinks("B add a 3; A add a 4", time.Millisecond)
		entries := w.entries(meta.Selection{Path: name}, 10)
		if len(entries) != 2 {
			t.Fatalf("the log of %s has %+v", name, entries)
		}
		for _, call := range []meta.RevertCall{
			restoreTo(name, entries[0].ID), restoreTo("/", entries[0].ID),
			{Selection: meta.Selection{By: "A", Path: name}}, {Selection: meta.Selection{By: "A", Root: "/d"}},
		} {
			w.wantReverted(call, "a,d/b=13 d/x=2")
			w.wantReverted(meta.RevertCall{Redo: true}, "a,d/b=134 d/x=2")
		}
		if log := w.log(meta.Selection{By: "restore"}); strings.Count(log, "WRITE") != 4 {
			t.Errorf("two restores of a file with two names are listed as %q", log)
		}
		if w.ino(w.drives["P"], "/a") != ino {
			t.Error("the file has another inode")
		}
		changes, err := DiffWith(w.view(), &meta.DiffCall{To: meta.Version{Drive: 1}, By: "A", Root: "/d"}, tree.NewMergeContents(w))
		if err != nil || len(changes) != 1 || string(changes[0].Path) != "/d/b" {
			t.Errorf("a subtree sees %+v, %v", changes, err)
		}
	}
}

func (w historyWorld) playRandomLinks(r *rand.Rand, author string) {
	names, kinds := []string{"a", "c", "d/b", "d/x"}, strings.Fields("create add add empty chmod ln ln ln mv rm")
	for range 1 + r.IntN(12) {
		kind, last, pause := pick(r, kinds), pick(r, names), pauses[r.IntN(5)/4]
		if kind == "add" {
			last = fmt.Sprint(r.IntN(10))
		}
		step := strings.Join([]string{author, kind, pick(r, names), last}, " ")
		w.t.Log(step, pause)
		w.playLinks(step, pause)
	}
}

// Three authors work one after the other. Undos lead back through their states, and redos forward again.
func TestRandomHardLinksAreUndone(t *testing.T) {
	seeds := []uint64{135, 372} // an earlier undo has given the file another inode
	for seed := range *linkSeeds {
		seeds = append(seeds, 1000+seed)
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 3))
			w := newHistoryWorldAt(t, historyVersions[seed%3], linkedFiles)
			authors, states := []string{"A", "B", "C"}, []string{w.linkListing()}
			var times []int64
			for _, author := range authors {
				w.skew += int64(meta.HistoryInterval)
				w.playLinks(author+" create "+author, 0)
				w.playRandomLinks(r, author)
				states, times = append(states, w.linkListing()), append(times, w.now())
			}
			t.Logf("%q", states)
			for i, author := range slices.Backward(authors) {
				w.wantReverted(by(author), states[i])
			}
			for _, state := range states[1:] {
				w.wantReverted(meta.RevertCall{Redo: true}, state)
			}
			for i, at := range times {
				w.wantReverted(meta.RevertCall{Selection: meta.Selection{Path: "/"}, At: at}, states[i+1])
			}
		})
	}
}

package planner_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

func TestMergeSidesForPaths(t *testing.T) {
	const both = "P put a p; F put a f; P put d/b p; F put d/b f; "
	runMergeCases(t, []mergeCase{
		{both + "merge keep=a take=d", "/a /d/b", "a=p d/b=f"},
		{both + "merge take=a", "/a /d/b", "a=p d/b=p"},
		{both + "merge theirs keep=/d/b", "/a /d/b", "a=f d/b=p"},
		{both + "merge keep=/ take=d/", "/a /d/b", "a=p d/b=f"},
	})
}

func TestMergeLeavesOut(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"F put a 1; F put d/b 2; merge path=d; has P a=12345 d/b=2; merge", "", "a=1 d/b=2"},
		{"F put a 1; merge; F put a 2; F put n/m 3; F put n/o 4; merge path=n/m; has P a=1 d/b=678 n/m=3; merge", "", "a=2 d/b=678 n/m=3 n/o=4"},
		{"P put a p; F put a f; F rm d/b; merge path=d/b", "", "a=p"},
		{"F put n/x.o 1; F put n/y 2; merge exclude=*.o; has P a=12345 d/b=678 n/y=2; F put n/y 3; merge exclude=*.o; merge", "", "a=12345 d/b=678 n/x.o=1 n/y=3"},
		{"F put a 1; merge exclude=a; has P a=12345 d/b=678; merge", "", "a=1 d/b=678"},
		{"F line d/.gitignore o/; F put d/o/x 1; P put d/o/x 2; F put o/x 3; merge gitignore", "", "a=12345 d/.gitignore=o/ d/b=678 d/o/x=2 o/x=3"},
		{"F db n/x.db 1; F put n/x.db-wal 2; merge exclude=*-wal exclude=!/n/x.db-wal", "", "a=12345 d/b=678 n/x.db=1 n/x.db-wal=2"},
		{"F put x 1; merge exclude=x; update; has F a=12345 d/b=678 x=1; merge", "", "a=12345 d/b=678 x=1"},
		{"F line .gitignore .*; F put .git/x 1; merge gitignore", "", ".git/x=1 a=12345 d/b=678"},
		{"F line .gitignore k[[:digit:]]; F put k1 1; F put kx 2; merge gitignore", "", ".gitignore=k[[:digit:]] a=12345 d/b=678 kx=2"},
		{"F put k1 1; F put kx 2; merge exclude=k[[:digit:]]", "", "a=12345 d/b=678 kx=2"},
		// Units.
		{"F db x.db 1; F put x.db-wal 2; merge exclude=*.db", "", "a=12345 d/b=678"},
		{"P db x.db p; F db x.db 1; F put x.db-wal 2; merge exclude=*.db theirs", "", "a=12345 d/b=678 x.db=p"},
		{"F db x.db 1; F put x.db-wal 2; merge; F db x.db 3; F rm x.db-wal; merge exclude=*.db theirs", "", "a=12345 d/b=678 x.db=1 x.db-wal=2"},
		{"F db x.db 1; F put x.db-wal 2; merge; F db x.db 3; F rm x.db-wal; merge path=x.db", "", "a=12345 d/b=678 x.db=3"},
	})
}

func TestLeftOutChangesStayPending(t *testing.T) {
	runMergeCases(t, []mergeCase{
		// Removals.
		{"P rm a; update exclude=a; merge; has F a=12345 d/b=678; update; has F d/b=678; merge", "", "d/b=678"},
		{"P rm a; update exclude=a; update; has F d/b=678; merge", "", "d/b=678"},
		{"P rm a; update exclude=a; update exclude=a; P put n 1; update exclude=a; merge", "", "d/b=678 n=1"},
		{"P rm a; update exclude=a; merge exclude=a", "", "d/b=678"},
		{"P rm a; update exclude=a; F put a 1; merge", "/a", "d/b=678"},
		{"F rm a; merge exclude=a; update; has F d/b=678; has P a=12345 d/b=678; merge", "", "d/b=678"},
		{"F rm a; merge exclude=a; merge; update; has F d/b=678", "", "d/b=678"},
		{"F rm d/b; merge exclude=d; P put d/n 1; update; has F a=12345 d/n=1; merge", "", "a=12345 d/n=1"},
		{"F db x.db 1; F put x.db-wal 2; merge; P rm x.db; P rm x.db-wal; update exclude=*.db; merge", "", "a=12345 d/b=678"},
		// Additions and edits.
		{"P put x 1; update exclude=x; has F a=12345 d/b=678; merge", "", "a=12345 d/b=678 x=1"},
		{"P put a 1; update exclude=a; merge; update; has F a=1 d/b=678", "", "a=1 d/b=678"},
		{"F put a 1234y; merge exclude=a; P put a x2345; update exclude=a; merge exclude=a; merge", "", "a=x234y d/b=678"},
		{"F put a 1; merge exclude=a; P put a 2; merge", "/a", "a=2 d/b=678"},
		{"F put a 1; merge exclude=a; P ln a c; merge", "", "a=1 c=1 d/b=678"},
		// The earlier base is neither the origin nor the last one.
		{"F put a 1; merge; F put a 2; merge exclude=a; F put d/b 3; merge exclude=a; F put n 4; merge exclude=a; merge", "", "a=2 d/b=3 n=4"},
		{"P put a 1; update; F put a 2; merge exclude=a; P put a 3; update exclude=a; P put n 4; update exclude=a; P put a 1; merge", "", "a=2 d/b=678 n=4"},
		{"F put a 1; merge; F put a 2; merge exclude=a; P snapshot; F put n 3; merge; F put n 4; merge; P rollback; merge", "", "a=2 d/b=678 n=4"},
		// One exclusion within another.
		{"F put d/s/c 1; merge; F put d/s/c 2; merge exclude=c; F put d/b 3; merge exclude=d; F put a 4; merge exclude=d; merge", "", "a=4 d/b=3 d/s/c=2"},
		{"F put d/b 1; F put d/c 2; merge exclude=d; merge exclude=b; has P a=12345 d/b=678 d/c=2; merge", "", "a=12345 d/b=1 d/c=2"},
		// Excluded files go with their directory.
		{"F mv d e; merge exclude=b", "", "a=12345 e/b=678"},
		{"F mv d e; F put e/b 1; merge exclude=b; has P a=12345 e/b=678; merge", "", "a=12345 e/b=1"},
		{"F put d/b 1; merge exclude=b; P mv d e; merge", "", "a=12345 e/b=1"},
		{"F put d/b 1; merge exclude=b; F mv d e; merge exclude=b; has P a=12345 e/b=678; merge", "", "a=12345 e/b=1"},
	})
}

// Each file belongs to one side, so there is no conflict, whatever the merges leave out on the way.
func TestExclusionsLoseNothing(t *testing.T) {
	paths := []string{"a", "b", "d/a", "d/b", "d/e/a", "d/e/b", "e/a", "e/b"}
	for seed := range uint64(testsize.Of(20, 500)) {
		w, r := newMergeWorld(t), rand.New(rand.NewPCG(seed, 4))
		want, owner := map[string]string{}, map[string]string{}
		var steps []string
		for _, p := range paths {
			want[p], owner[p], steps = "0", pick(r, []string{"P", "F"}), append(steps, "P put "+p+" 0")
		}
		steps = append(steps, "fork")
		for i := range 40 {
			switch p := pick(r, paths); r.IntN(5) {
			case 0, 1:
				step := pick(r, []string{"merge", "update"})
				for range r.IntN(4) {
					step += " exclude=" + pick(r, []string{"a", "b", "d", "e", "/d/e"})
				}
				steps = append(steps, step)
			case 2:
				if want[p] != "" {
					delete(want, p)
					steps = append(steps, owner[p]+" rm "+p)
				}
			default:
				want[p] = fmt.Sprint(i)
				steps = append(steps, owner[p]+" put "+p+" "+want[p])
			}
		}
		var files string
		for _, p := range slices.Sorted(maps.Keys(want)) {
			files += " " + p + "=" + want[p]
		}
		script := strings.Join(append(steps, "update", "merge", "has P"+files, "has F"+files), "; ")
		if conflicts := w.play(script); conflicts != nil || t.Failed() {
			t.Fatalf("seed %d: conflicts %q in %s", seed, conflicts, script)
		}
		w.deleteDrives()
	}
}

func TestDiffShowsWhatWasLeftOut(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put a 1; P put b 1; fork; F put a 222; P put b 33; merge exclude=a; update exclude=a exclude=b")
	changes, err := state.Diff(w.view(), &meta.DiffCall{To: meta.Version{Drive: 2}})
	w.must(err)
	if len(changes) != 1 || string(changes[0].Path) != "/a" {
		t.Errorf("the fork's changes: %+v", changes)
	}
	file, err := state.SmallFile(w.view(), &meta.ReadFileCall{Version: meta.Version{Drive: 2}, MergeBase: true, Path: []byte("/b")})
	if err != nil || file.Attr.Size != 2 || file.Extents[0].Len != 2 {
		t.Errorf("the base of b: %+v, %v", file, err)
	}
}

func TestMergeLeavesOutListedUnitsWhole(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put r.shp 1; P put r.dbf 1; P put d/x.o 1")
	w.put(w.drives["P"], "/.merge-units", "*.shp *.dbf\nd/")
	w.play("fork; F put r.shp 2; F put r.dbf 2; F put n.shp 2; F put n.dbf 2; F put d/x.o 2; F put d/y 2")
	conflicts := w.play("merge exclude=*.dbf exclude=*.o exclude=!/d/x.o theirs")
	if got := w.listing("P"); conflicts != nil || !strings.HasSuffix(got, " d/x.o=2 d/y=2 r.dbf=1 r.shp=1") {
		t.Errorf("conflicts %q, and the parent has %q", conflicts, got)
	}
}

func TestUpdate(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"P put a x2345; F put a 1234y; update; has F a=x234y d/b=678; has P a=x2345 d/b=678; F put a z234y; merge", "", "a=z234y d/b=678"},
		{"P put a 1; update; F put a 12345; merge", "", "a=12345 d/b=678"},
		{"P put n 1; F put m 2; update; F mv n o; P put n 3; merge; F put m 4; P rm a; update; has F d/b=678 m=4 o=3; merge", "", "d/b=678 m=4 o=3"},
		{"P put n 1; P ln n m; F put o 2; update; F put n 3; merge", "", "a=12345 d/b=678 m=3 n=3 o=2"},
		{"P put a 1p345; F put a 1f34y; update markers; has F a=1<<<<<<< f=======p>>>>>>> 34y d/b=678; F put a 1r34y; merge", "/a", "a=1r34y d/b=678"},
		{"P put a p; F rm a; update markers; has F d/b=678; update markers ours; merge", "/a /a", "d/b=678"},
		{"P put a 1; update; F snapshot; P put a 2; update; F rollback; has F a=1 d/b=678; merge; update; has F a=2 d/b=678", "", "a=2 d/b=678"},
		{"F put w 1; F snapshot; P put p 2; P put a 3; update; merge; F rollback; merge; update; has F a=3 d/b=678 p=2 w=1", "", "a=3 d/b=678 p=2 w=1"},
		{"P put a 1; update; F snapshot; P put p 2; update; merge; F rollback; F put w 3; merge", "", "a=1 d/b=678 p=2 w=3"},
		{"F snapshot; P put p 2; update; merge; F rollback; update; has F a=12345 d/b=678 p=2; merge", "", "a=12345 d/b=678 p=2"},
		{"P put a 1; update; P snapshot; F put a 2; merge; P rollback; merge", "", "a=2 d/b=678"},
	})
}

func TestMergeAfterUpdateTouchesNothing(t *testing.T) {
	w := newMergeWorld(t)
	w.play("fork; P put d/a 1; update")
	before := w.read(w.drives["P"])["/d/a"].Mtime
	w.play("merge")
	if after := w.read(w.drives["P"])["/d/a"].Mtime; after != before {
		t.Errorf("time %v, before %v", after, before)
	}
}

func TestMergeRefusesBadOptions(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put d/b 1; fork; P put d/b 2; F rm d/b; F rm d")
	for want, o := range map[string]meta.MergeOptions{
		"exists on neither side":          {Ours: []meta.RawPath{"typo"}},
		`is part of the conflict at "/d"`: {Ours: []meta.RawPath{"d/b"}},
		"for both sides":                  {Ours: []meta.RawPath{"d"}, Theirs: []meta.RawPath{"/d"}},
		"cannot be merged alone":          {Path: "d/b"},
		"is not a pattern":                {Exclude: []string{"[a"}},
		"need an update":                  {Markers: true},
		"cannot be limited":               {Update: true, Path: "d"},
	} {
		err := o.Normalize()
		if err == nil {
			_, err = state.PreviewMergeWith(w.view(), 2, tree.MergeOptions{MergeOptions: o})
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", o, err, want)
		}
	}
}

// Such a file would match nothing, so a merge or a push would take the secrets that it names.
func TestUnreadableGitignoreIsRefused(t *testing.T) {
	for _, text := range []string{"\xff\xfek\x00\n\x00", "a\rk\r"} {
		w := newMergeWorld(t)
		w.play("fork; F put k 1")
		w.put(w.drives["F"], "/.gitignore", text)
		fork, contents := w.drives["F"].id, tree.NewMergeContents(w)
		_, diffErr := state.DiffWith(w.view(), &meta.DiffCall{To: meta.Version{Drive: fork}, Gitignore: true}, contents)
		_, mergeErr := state.PreviewMergeWith(w.view(), fork, tree.MergeOptions{MergeOptions: meta.MergeOptions{Gitignore: true}, Contents: contents})
		for _, err := range []error{diffErr, mergeErr} {
			if err == nil || !strings.Contains(err.Error(), `"/.gitignore" has an encoding or line ends`) {
				t.Errorf("%q: %v", text, err)
			}
		}
	}
}

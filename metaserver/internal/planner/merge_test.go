package planner_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

type mergeCase struct{ steps, conflicts, want string }

// runMergeCases starts each with the files a and d/b.
func runMergeCases(t *testing.T, cases []mergeCase) {
	for _, c := range cases {
		t.Run(c.steps, func(t *testing.T) {
			w := newMergeWorld(t)
			conflicts := strings.Join(w.play("P put a 12345; P put d/b 678; fork; "+c.steps), " ")
			if got := w.listing("P"); got != c.want || conflicts != c.conflicts {
				t.Errorf("got %q with conflicts %q, want %q with %q", got, conflicts, c.want, c.conflicts)
			}
			w.deleteDrives()
		})
	}
}

func TestMergeContents(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"P put a x2345; F put a 1234y; merge", "", "a=x234y d/b=678"},
		{"P put a x2345; F put a 1234y; merge whole", "/a", "a=x2345 d/b=678"},
		{"P put a x2345; F put a 1234y; merge; F put a 1234z; merge", "", "a=x234z d/b=678"},
		{"P put a x2345; F put a 1y345; merge", "/a", "a=x2345 d/b=678"},
		{"P put a x2345; F put a 1234\x00; merge", "/a", "a=x2345 d/b=678"},
		{"P put a 12345; F put a 1234\x00; merge", "", "a=1234\x00 d/b=678"},
		{"P put n/m 1; F put n/m 1; merge", "", "a=12345 d/b=678 n/m=1"},
		{"P put n 1; F put n 2; merge", "/n", "a=12345 d/b=678 n=1"},
		{"P put n 1; F put n 1; F chmod n; merge", "/n", "a=12345 d/b=678 n=1"},
		{"P chmod a; F put a 1; merge", "", "a*=1 d/b=678"},
		{"F chmod a; P put a 1; merge", "", "a*=1 d/b=678"},
		{"P xattr a; P put a x2345; F put a 1234y; merge", "", "a=x234y d/b=678"},
		{"F xattr a; P put a x2345; F put a 1234y; merge", "", "a=x234y d/b=678"},
		{"P put a 12345; F rm a; merge", "", "d/b=678"},
		{"P put a 1; F rm a; merge", "/a", "a=1 d/b=678"},
		{"P ln a c; P put a x2345; F put a 1234y; merge", "/a", "a=x2345 c=x2345 d/b=678"},
	})
}

// A kept file must not look changed to the next merge, nor take an inode that a rename needs.
func TestMergeOfRewrittenFiles(t *testing.T) {
	const reinstall = "F rm d/b; F rm d; F put d/b 678; "
	runMergeCases(t, []mergeCase{
		{reinstall + "F chmod d/b; merge", "", "a=12345 d/b*=678"},
		{reinstall + "merge; F rm d/b; F rm d; merge whole", "", "a=12345"},
		{reinstall + "merge; F put d/b 679; merge whole", "", "a=12345 d/b=679"},
		{reinstall + "merge; F mv d/b c; P put d/b 1; merge", "", "a=12345 c=1"},
		{reinstall + "merge; F ln d/b c; merge; P put c 1", "", "a=12345 c=1 d/b=1"},
		{reinstall + "P snapshot; merge; F put d/b 1; merge; P rollback", "", "a=12345 d/b=678"},
		{"F mv a c; F put a 12345; merge; P put c 1", "", "a=12345 c=1 d/b=678"},
		{"F mv a c; F put a 12345; merge forward; P put c 1", "", "a=12345 c=1 d/b=678"},
		{"F mv d e; F put d/b 678; P put d/n 1; merge theirs; P put e/b 2", "", "a=12345 d/b=678 d/n=1 e/b=2"},
		{"P ln a c; update; F save a 12345; merge; P put a 1", "", "a=1 c=12345 d/b=678"},
	})
}

func TestRewrittenOutputStaysNewerThanItsSource(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put a.c 1; P put a.o 2; fork; F put a.c 3; F save a.o 2; merge")
	if files := w.read(w.drives["P"]); files["/a.o"].Mtime <= files["/a.c"].Mtime {
		t.Errorf("the output has the time %d, and its source %d", files["/a.o"].Mtime, files["/a.c"].Mtime)
	}
}

func TestMergeFollowsRenames(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"P mv a c; F put a 1; merge; F put a 2; merge", "", "c=2 d/b=678"},
		{"F mv a n/c; P put a 1; merge", "", "d/b=678 n/c=1"},
		{"F mv a c; F put c x2345; P put a 1234y; merge", "", "c=x234y d/b=678"},
		{"F mv a c; F put c 2; P put a 1; merge theirs", "/c", "c=2 d/b=678"},
		{"P mv a c; F mv a c; P put c x2345; F put c 1234y; merge", "", "c=x234y d/b=678"},
		{"P mv d e; F put d/b 1; F put d/n 2; merge", "", "a=12345 e/b=1 e/n=2"},
		{"F mv d n/e; F put n/e/m 3; P put d/b 1; P put d/n 2; merge", "", "a=12345 n/e/b=1 n/e/m=3 n/e/n=2"},
		{"F mv d e; F mv a e/a; P put a 1; P put d/b 2; merge", "", "e/a=1 e/b=2"},
		{"F mv a a~; F put a 1234y; P put a x2345; merge", "", "a=x234y a~=12345 d/b=678"},
		{"P mv a p; F mv a f; merge ours", "/a", "d/b=678 f=12345 p=12345"},
		{"P mv a p; F rm a; merge", "/a", "d/b=678 p=12345"},
		{"P rm a; F mv a f; merge", "/a", "d/b=678"},
		{"F mv a c; P put a 1; P put c 2; merge", "/a /c", "a=1 c=2 d/b=678"},
		{"P mv a d/a; F put a 1; F rm d/b; F rm d; merge", "", "d/a=1"},
		{"P mv a d/a; P put d/b 1; F put a 1; F rm d/b; F rm d; merge theirs", "/a /d", "a=1"},
	})
}

func TestMergePairsSimilarFiles(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"F mv a c; F save c x2345; P save a 1234y; merge; F save c z2345; merge", "", "c=z234y d/b=678"},
		{"P mv a c; P save c x2345; F save a 1234y; merge", "", "c=x234y d/b=678"},
		{"P rm a; P put c x2345; F rm a; F put c 1234y; merge", "", "c=x234y d/b=678"},
		{"F rm a; F put c xyz45; P put a 1234y; merge", "/a", "a=1234y d/b=678"},
		{"F rm a; F put c 1x3z5; F put e 1x345; P put a 1234y; merge", "", "c=1x3z5 d/b=678 e=1x34y"},
		{"F rm a; F put c x2345; P rm a; merge", "/a", "d/b=678"},
		{"F rm a; F put c x2345; P put a 1234y; merge whole", "/a", "a=1234y d/b=678"},
		{"P rm a; P line d/.git x; P put d/a 12345; F put a 1234y; merge", "/a", "d/.git=x d/a=12345 d/b=678"},
		{"F mv d e; F save e/b x78; P put d/b 67y; merge", "", "a=12345 e/b=x7y"},
		{"F line .gitignore c; F rm a; F put c x2345; P put a 1234y; merge", "/a", "a=1234y d/b=678"},
		{"F put e x2345; merge; F rm a; F rm e; F put c x2345; P put a 1234y; merge", "/a", "a=1234y d/b=678 e=x2345"},
	})
}

func TestMergeRemovedDirectories(t *testing.T) {
	const rmP, rmF = "P rm d/b; P rm d; ", "F rm d/b; F rm d; "
	runMergeCases(t, []mergeCase{
		{rmF + "P put d/s/n 1; merge", "", "a=12345 d/s/n=1"},
		{rmP + "F put d/s/n 1; merge; F put d/s/n 2; merge", "", "a=12345 d/s/n=2"},
		{rmP + "F mv a d/a; P put a 1; merge", "", "d/a=1"},
		{rmF + "P save d/b 678; merge", "", "a=12345"},
		{rmP + "F save d/b 678; merge", "", "a=12345"},
		{rmF + "P put d/__pycache__/b.pyc 1; merge", "", "a=12345"},
		{rmF + "P line .gitignore dist; P put d/dist/n 1; merge", "", ".gitignore=dist a=12345 d/dist/n=1"},
		{rmF + "P put d/b 1; P put d/n 2; merge ours", "/d", "a=12345 d/b=1 d/n=2"},
		{rmP + "F put d/b 1; merge theirs", "/d", "a=12345 d/b=1"},
		{rmF + "P db d/b-wal 1; merge", "/d", "a=12345 d/b=678 d/b-wal=1"},
		{rmP + "F db d/b-wal 1; merge", "/d", "a=12345"},
		{"F mv d/b e/b; F rm d; P put d/b 1; merge", "", "a=12345 e/b=1"},
		{"P mv d/b e/b; P rm d; F put d/b 1; merge", "", "a=12345 e/b=1"},
		{"F mv d/b e/b; F rm d; P put d/n 1; merge", "/d", "a=12345 d/b=678 d/n=1"},
		{rmP + "P put e/b 678; F put d/n 1; merge", "/d", "a=12345 e/b=678"},
	})
}

func TestStrategyOption(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"P put a x234p; F put a y2f45; merge X=theirs", "/a", "a=y2f4p d/b=678"},
		{"P put a x234p; F put a y2f45; merge X=ours", "/a", "a=x2f4p d/b=678"},
		{"P put a x234p; F put a y2f45; merge X=ours take=a", "/a", "a=y2f45 d/b=678"},
		{"P put a x234p; F mv a c; F put c y2f45; merge X=theirs", "/c", "c=y2f4p d/b=678"},
		{"P put a \x00p; F put a \x00f; F chmod a; merge X=ours", "/a", "a*=\x00p d/b=678"},
		{"P put n 1p; F put n 1f; merge X=theirs", "/n", "a=12345 d/b=678 n=1f"},
		{"P put a 1; F rm a; merge X=theirs", "/a", "a=1 d/b=678"},
		{"P put a x234p; F put a y2345; P put d/b 1; F rm d/b; merge X=theirs ours", "/a /d/b", "a=y234p d/b=1"},
		{"P ln a c; P put a x234p; F put a y2345; merge X=theirs", "/a", "a=x234p c=x234p d/b=678"},
		{"P put a p; P db a-wal p; F put a f; merge X=theirs", "/a", "a=f d/b=678"},
	})
}

func TestGitAttributes(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"P text .gitattributes b merge=union; P put d/b 678p; F put d/b 678f; merge", "", ".gitattributes=b merge=union a=12345 d/b=678pf"},
		{"P text .gitattributes a -merge; P put a x2345; F put a 1234y; merge", "/a", ".gitattributes=a -merge a=x2345 d/b=678"},
		{"P text .gitattributes a -merge; P put a x2345; F put a 1234y; merge X=theirs", "/a", ".gitattributes=a -merge a=1234y d/b=678"},
		{"P text .gitattributes a merge=npm; P put a x2345; F put a 1234y; merge", "/a", ".gitattributes=a merge=npm a=x2345 d/b=678"},
		{"P text .gitattributes b -merge; P line d/.git x; P put d/b x78; F put d/b 67y; merge", "", ".gitattributes=b -merge a=12345 d/.git=x d/b=x7y"},
	})
}

func TestCachesCauseNoConflict(t *testing.T) {
	both := func(p string) string { return "P put " + p + " p; F put " + p + " f; " }
	const ignored, rest = "P line .gitignore *; ", ".gitignore=* a=12345 d/b=678 "
	runMergeCases(t, []mergeCase{
		{both("d/x.pyc") + "merge", "", "a=12345 d/b=678 d/x.pyc=p"},
		{both("d/x.pyc") + "merge theirs", "/d/x.pyc", "a=12345 d/b=678 d/x.pyc=f"},
		{ignored + both("dist/x") + "F put dist/y f; merge", "", rest + "dist/x=p"},
		{ignored + both("dist/x") + "merge take=dist/x", "/dist/x", rest + "dist/x=f"},
		{ignored + "P put dist/x p; F put dist/y f; merge", "", rest + "dist/x=p dist/y=f"},
		{ignored + both("t/CACHEDIR.TAG") + "merge", "", rest + "t/CACHEDIR.TAG=p"},
		{ignored + "P line prog \x7fELFp; P chmod prog; F line prog \x7fELFf; F chmod prog; merge", "", rest + "prog*=\x7fELFp"},
		{both("dist/x") + "merge", "/dist/x", "a=12345 d/b=678 dist/x=p"},
		{ignored + both("x.env") + both("y.db") + both("node_modules/m/dist/x") + "merge", "/node_modules/m/dist/x /x.env /y.db", rest + "node_modules/m/dist/x=p x.env=p y.db=p"},
	})
	w := newMergeWorld(t)
	w.play("fork; P put d/__pycache__/x p; F put d/__pycache__/x f")
	if kept := w.playMerge([]string{"merge"}).KeptCaches; !slices.Equal(kept, []meta.RawPath{"/d/__pycache__"}) {
		t.Errorf("the reply names the caches %q", kept)
	}
}

func TestMergeTellsOfIgnoredConflicts(t *testing.T) {
	const ignoredConflict = "P put x.env p; F put x.env f; "
	for changes, want := range map[string]bool{
		ignoredConflict + "F put y f":            true,
		ignoredConflict + "P put y p; F put y f": false,
		"F put x.env f":                          false,
	} {
		w := newMergeWorld(t)
		w.play("P line .gitignore *.env; fork; " + changes)
		if got := w.playMerge([]string{"merge"}).OnlyIgnored; got != want {
			t.Errorf("%s: got %v", changes, got)
		}
	}
}

func TestMergedFilesGetThePresentTime(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put lines 123; P put source 1; fork; F put lines 12y; F put source 2; F put object 2; P put lines x23; P put program 1; merge")
	files := w.read(w.drives["P"])
	time := func(p string) int64 { return files[p].Mtime }
	if !(time("/program") < time("/source") && time("/source") < time("/object") && time("/object") < time("/lines")) {
		t.Errorf("wrong order: %d %d %d %d", time("/program"), time("/source"), time("/object"), time("/lines"))
	}
	w.play("F chmod source; F chmod lines; merge")
	for _, p := range []string{"/source", "/lines"} {
		if later := w.read(w.drives["P"])[p].Mtime; later != time(p) {
			t.Errorf("the next merge changed the time of %s from %d to %d", p, time(p), later)
		}
	}
}

func TestSecondPlanReadsNothing(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put a 123; fork; P put a x23; F put a 12y; P put n 1; F put n 1")
	o := tree.MergeOptions{Contents: tree.NewMergeContents(w)}
	_, err := state.PreviewMergeWith(w.view(), 2, o)
	w.must(err)
	first := w.reads
	if reply := w.mergeInto("P", o); !reply.Applied || first == 0 || w.reads != first {
		t.Errorf("%+v after %d and %d reads", reply, first, w.reads)
	}
}

func TestRemovalBelowTangledRenameConflicts(t *testing.T) {
	w := newMergeWorld(t)
	conflicts := w.play("P put d/b 1; P put t/h 2; P put t/i 3; fork; P mv t d/t; F rm t/i; F mv d e; merge")
	if !slices.Equal(conflicts, []string{"/t"}) {
		t.Errorf("conflicts %q, and the parent has %q", conflicts, w.listing("P"))
	}
}

// failingView fails all reads after the first few.
type failingView struct {
	kv.View
	left int
}

var errRead = errors.New("the disk has failed")

func (v *failingView) Get(key []byte) ([]byte, bool, error) {
	if v.left--; v.left < 0 {
		return nil, false, errRead
	}
	return v.View.Get(key)
}

func (v *failingView) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	if v.left--; v.left < 0 {
		return errRead
	}
	return v.View.Scan(lo, hi, fn)
}

// After an error the stages run on through empty directories. Wherever the error strikes, they must end and report it.
func TestFailedReadFailsThePlan(t *testing.T) {
	w := newHistoryWorld(t, "P put d/a 123; P put d/e/b 4; P db x.db 5; P put x.db-wal 6; P put l 7; P line .git/HEAD "+strings.Repeat("0", 40)+"; P put .git/objects/x 1; P put .git/packed-refs #; fork")
	w.play("F mv d n; F put n/a 12y; F db x.db 8; F ln l m; F put o.o 1; F line .git/refs/tags/f " + strings.Repeat("1", 40))
	w.play("A put d/a x23; B mv d/e e; A put e/b 9; A put new/f 1; B put new/g 2; B line .git/refs/tags/p " + strings.Repeat("2", 40))
	merge := tree.MergeOptions{MergeOptions: meta.MergeOptions{Exclude: []string{"*.o"}}, Prefer: meta.MergeTheirs}
	for name, plan := range map[string]func(kv.View) (meta.MergeReply, error){
		"merge": func(v kv.View) (meta.MergeReply, error) {
			merge.Contents = tree.NewMergeContents(w)
			return state.PreviewMergeWith(v, 2, merge)
		},
		"undo": func(v kv.View) (meta.MergeReply, error) { return state.PreviewRevert(v, w.options(by("A"))) },
	} {
		for reads := 0; ; reads++ {
			v := &failingView{w.view(), reads}
			reply, err := plan(v)
			if v.left >= 0 {
				if err != nil || reply.Modified == 0 {
					t.Errorf("%s without a failure: %+v, %v", name, reply, err)
				}
				break
			} else if !errors.Is(err, errRead) {
				t.Fatalf("%s with a failure after %d reads: %+v, %v", name, reads, reply, err)
			}
		}
	}
}

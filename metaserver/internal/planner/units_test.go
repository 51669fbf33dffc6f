package planner_test

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	chromaIndex = "0b1e7c52-4d3a-4f6e-9a10-5c2d8e7f6a41/header.bin"
	chroma      = "F db n/chroma.sqlite3 1; F put n/" + chromaIndex + " 2; F put n/.env 3; "
	levelDB     = "F line n/CURRENT MANIFEST-1; F put n/MANIFEST-1 2; F put n/1.log 3; "
	repository  = "F line .git/HEAD ref; F put .git/objects/x 1; F put .git/refs/x 1; F put .git/config 2; "
)

func TestNamesAloneMakeNoDatabase(t *testing.T) {
	runMergeCases(t, []mergeCase{
		{"F put a-lock 1; F put a-shm 2; merge", "", "a=12345 a-lock=1 a-shm=2 d/b=678"},
		{"P put a x2345; F put a 1234y; F put a-journal 1; merge", "", "a=x234y a-journal=1 d/b=678"},
		{"F put a-wal 1; F put a 2; merge exclude=*-wal", "", "a=2 d/b=678"},
		{"P put d/CURRENT 1; P put d/MANIFEST-1 2; F put d/LOG 3; merge", "", "a=12345 d/CURRENT=1 d/LOG=3 d/MANIFEST-1=2 d/b=678"},
		{"P db x 1; update; F put x-lock 2; merge", "", "a=12345 d/b=678 x=1 x-lock=2"},
	})
}

func TestStoreHasOnlyItsOwnFiles(t *testing.T) {
	const rest, index = "a=12345 d/b=678 ", "n/" + chromaIndex
	runMergeCases(t, []mergeCase{
		{chroma + "merge exclude=.env", "", rest + index + "=2 n/chroma.sqlite3=1"},
		{chroma + "merge exclude=*.sqlite3", "", rest + "n/.env=3"},
		{chroma + "merge path=n/.env", "", rest + "n/.env=3"},
		{chroma + "merge; P put n/.env p; F put " + index + " f; merge", "", rest + "n/.env=p " + index + "=f n/chroma.sqlite3=1"},
		{
			chroma + "merge; P db n/chroma.sqlite3 p; F put " + index + " f; F put n/.env f; merge ours",
			"/n/chroma.sqlite3", rest + "n/.env=f " + index + "=2 n/chroma.sqlite3=p",
		},
		{levelDB + "merge exclude=n/*", "", "a=12345 d/b=678"},
		{levelDB + "merge; P put n/LOG p; F put n/LOG f; F rm n/1.log; merge exclude=LOG", "", rest + "n/CURRENT=MANIFEST-1 n/LOG=p n/MANIFEST-1=2"},
		{repository + "merge exclude=config", "", ".git/HEAD=ref .git/config=2 .git/objects/x=1 .git/refs/x=1 a=12345 d/b=678"},
	})
}

// A push takes its paths from the diff, so the diff must refuse the same patterns as a merge.
func TestExclusionThatSplitsAUnitIsRefused(t *testing.T) {
	for _, c := range []struct{ steps, pattern, part string }{
		{"F db x.db 1; F put x.db-wal 2; ", "*-wal", "/x.db-wal"},
		{levelDB, "*.log", "/n/1.log"},
		{levelDB + "F line .gitignore *.log; ", "unrelated", "/n/1.log"},
		{chroma, "*.bin", "/n/" + chromaIndex},
		{repository, ".git/config", "/.git/config"},
	} {
		w := newMergeWorld(t)
		w.play("fork; " + c.steps + "F put other 1")
		try := func(patterns ...string) []error {
			contents := tree.NewMergeContents(w)
			_, merge := state.PreviewMergeWith(w.view(), 2, tree.MergeOptions{MergeOptions: meta.MergeOptions{Exclude: patterns, Gitignore: true}, Contents: contents})
			_, diff := state.DiffWith(w.view(), &meta.DiffCall{To: meta.Version{Drive: 2}, Exclude: meta.PatternsOf(patterns), Gitignore: true}, contents)
			return []error{merge, diff}
		}
		for _, err := range try(c.pattern) {
			if want := fmt.Sprintf("%q cannot be left out alone", c.part); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %s", c.pattern, err, want)
			}
		}
		for _, err := range try(c.pattern, "!"+c.part) {
			if err != nil {
				t.Errorf("%s with the exception that the hint names: %v", c.pattern, err)
			}
		}
	}
}

func TestChangeFollowsNoRenameIntoAnExclusion(t *testing.T) {
	for _, rename := range []string{"src/a prod/a", "src prod"} {
		w := newHistoryWorld(t, "P put src/a 1; fork")
		w.play("F put src/a 12; A put src/a 01; B mv " + rename)
		o := w.options(by("A"))
		o.Exclude = []string{"/prod/a"}
		_, undo := state.PreviewRevert(w.view(), o)
		_, merge := state.PreviewMergeWith(w.view(), 2, tree.MergeOptions{MergeOptions: o.MergeOptions, Contents: o.Contents})
		for _, err := range []error{undo, merge} {
			if err == nil || !strings.Contains(err.Error(), `"/prod/a" is excluded`) {
				t.Errorf("after mv %s: %v", rename, err)
			}
		}
	}
}

func TestPathStandsForItsWholeDatabase(t *testing.T) {
	w := newHistoryWorld(t, "fork; "+levelDB+"merge")
	w.index += 10
	at := w.now()
	w.play("F rm n/1.log; F put n/2.log 4; F put n/notes 5; merge")
	restore := func(p meta.RawPath) meta.RevertCall {
		return meta.RevertCall{Selection: meta.Selection{Path: p}, At: at}
	}
	if _, err := state.PreviewRevert(w.view(), w.options(restore("/n/1.log"))); err == nil || !strings.Contains(err.Error(), `belongs to "/n/CURRENT"`) {
		t.Errorf("the restore of a part: %v", err)
	}
	w.revert(restore("/n/CURRENT"))
	w.wantListing("n/1.log=3 n/CURRENT=MANIFEST-1 n/MANIFEST-1=2 n/notes=5")

	w.play("F db x.db 1; F put x.db-wal 2; F put y 3")
	changes, err := state.DiffWith(w.view(), &meta.DiffCall{To: meta.Version{Drive: 2}, Path: "/x.db", WholeUnits: true}, tree.NewMergeContents(w))
	if err != nil || len(changes) != 2 || string(changes[1].Path) != "/x.db-wal" {
		t.Errorf("the diff of a push: %+v, %v", changes, err)
	}
}

// specialNames are groups of names that the planner's rules look for.
var specialNames = [][]string{
	{"x", "x-wal", "x-shm", "x-journal", "x-lock", "x.wal"},
	{"data.mdb", "lock.mdb", "h.mv.db", "h.trace.db", "r.realm", "r.realm.note"},
	{"CURRENT", "MANIFEST-1", "LOG", "LOCK", "1.log", "notes"},
	{"chroma.sqlite3", "chroma.sqlite3-shm", chromaIndex, ".env", "LOG"},
	{"PG_VERSION", "global/1", "postmaster.pid", "write.lock", "main.py"},
	{"__pycache__/m.pyc", "m.o", "dist/m.js", ".next/x", "m.py"},
}

var databaseHeaders = []string{"", "", sqliteHeader, "\xde\xc0\xef\xbe", "MANIFEST-", "H:2,T-DB"}

// changeSpecialFiles writes and removes some of the names in /d, or removes the whole directory.
// No two files get a line in common, so no change is merged by lines or taken for a rename.
func (w *mergeWorld) changeSpecialFiles(author string, names []string, count int) {
	d := w.drives[author]
	for range count {
		files, p := w.read(d), path.Join("/d", pick(w.r, names))
		switch choice := w.r.IntN(12); {
		case choice == 0:
			for _, p := range slices.Backward(pathsOf(files)[1:]) {
				w.remove(d, p)
			}
		case choice < 4 && files[p] != nil:
			w.remove(d, p)
		default:
			w.put(d, p, fmt.Sprint(pick(w.r, databaseHeaders), w.serial))
		}
	}
}

// contents returns the bytes of the regular files by path.
func (w *mergeWorld) contents(drive string) map[string]string {
	contents := map[string]string{}
	for p, f := range w.read(w.drives[drive]) {
		if !f.IsDir() {
			contents[p] = f.data
		}
	}
	return contents
}

func TestEveryChangeIsAppliedOrNamed(t *testing.T) {
	for seed := range uint64(testsize.Of(300, 10000)) {
		w := newHistoryWorld(t, "")
		w.r = rand.New(rand.NewPCG(seed, 91))
		names, operation := pick(w.r, specialNames), pick(w.r, []string{"merge", "update", "rollback", "undo", "restore"})
		w.changeSpecialFiles("P", names, 8)
		w.play("P snapshot; fork")
		w.index += 10
		start, began := w.contents("P"), w.now()
		w.changeSpecialFiles("A", names, 1+w.r.IntN(3))
		w.changeSpecialFiles("F", names, w.r.IntN(3))

		target, base, theirs := "P", w.contents("P"), start
		var reply meta.MergeReply
		switch operation {
		case "merge":
			base, theirs = start, w.contents("F")
			reply = w.playMerge([]string{operation})
		case "update":
			target, base, theirs = "F", start, base
			reply = w.playMerge([]string{operation})
		case "rollback":
			reply = w.runPatch(w.drives["P"], meta.Version{Drive: 1, Snapshot: "s"}, tree.MergeOptions{})
		case "undo":
			w.play("A put marker 1") // so that there is something to undo
			w.changeSpecialFiles("B", names, w.r.IntN(2))
			reply = w.runPatch(w.drives["P"], meta.Version{Drive: 1}, w.options(by("A")))
		case "restore":
			reply = w.runPatch(w.drives["P"], meta.Version{Drive: 1}, w.options(meta.RevertCall{Selection: meta.Selection{Path: "/"}, At: began}))
		}
		if reply.ConflictCount > 0 {
			continue // nothing is applied, and the command fails
		}
		result := w.contents(target)
		for _, name := range names {
			p := path.Join("/d", name)
			isNamed := slices.ContainsFunc(slices.Concat(reply.KeptCaches, reply.Skipped), func(named meta.RawPath) bool { return planner.Within(p, string(named)) })
			if theirs[p] != base[p] && result[p] != theirs[p] && !isNamed {
				t.Errorf("seed %d: the %s dropped the change of %s\nbase   %q\ntheirs %q\nresult %q", seed, operation, p, base, theirs, result)
			}
		}
	}
}

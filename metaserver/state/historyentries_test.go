package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// ids returns the IDs of the log's entries, oldest first.
func (w historyWorld) ids() (ids []meta.EntryID) {
	for _, e := range w.entries(meta.Selection{}, 3) {
		ids = append(ids, e.ID)
	}
	return ids
}

func restoreTo(path meta.RawPath, id meta.EntryID) meta.RevertCall {
	return meta.RevertCall{Selection: meta.Selection{Path: path}, AtID: id, Prefer: meta.MergeTheirs}
}

func (w historyWorld) wantRefusal(call meta.RevertCall, kind errs.Kind, text string) {
	w.t.Helper()
	if _, err := PreviewRevert(w.view(), w.options(call)); !errs.Is(err, kind) || !strings.Contains(err.Error(), text) {
		w.t.Errorf("%+v: got %v, want %q", call, err, text)
	}
}

// atOnce runs operations of A while the clock stands still.
func (w historyWorld) atOnce(ops ...meta.Op) {
	w.t.Helper()
	for _, op := range ops {
		w.skew -= int64(time.Second)
		w.call(w.drives["A"], op)
	}
}

// write creates or rewrites a file in the root without a pause.
func (w historyWorld) write(name, text string) {
	w.atOnce(&meta.Make{Parent: meta.RootIno, Name: name, Mode: meta.ModeRegular | 0o644})
	ino := w.ino(w.drives["A"], "/"+name)
	w.atOnce(&meta.SetAttr{Ino: ino, Set: meta.SetSize}, inline(ino, 0, text))
}

// save replaces a file in the root as sed -i does.
func (w historyWorld) save(name, text string) {
	w.write("tmp", text)
	w.atOnce(&meta.Rename{OldParent: meta.RootIno, OldName: "tmp", NewParent: meta.RootIno, NewName: name})
}

// A burst of changes within one instant: each entry of the log can be restored, and can begin or end an undo.
func TestEachEntryIsAnExactBound(t *testing.T) {
	states := []string{"f=1", "f=1 g=2", "f=3 g=2", "f=3 g=4", "f=5 g=4", "f=5", "f=5 h=6", "f=5 i=6"}
	burst := func() (historyWorld, []meta.EntryID) {
		w := newHistoryWorld(t, "")
		w.write("f", "1")
		w.write("g", "2")
		w.write("f", "3")
		w.save("g", "4")
		w.save("f", "5")
		w.atOnce(&meta.Unlink{Parent: meta.RootIno, Name: "g"})
		w.write("h", "6")
		w.atOnce(&meta.Rename{OldParent: meta.RootIno, OldName: "h", NewParent: meta.RootIno, NewName: "i"})
		return w, w.ids()
	}
	w, ids := burst()
	if got, want := w.log(meta.Selection{}), "A CREATE /f; A CREATE /g; A WRITE /f; A WRITE /g; A WRITE /f; A REMOVE /g; A CREATE /h; A RENAME /h /i"; got != want {
		t.Fatalf("the log is %q, want %q", got, want)
	}
	if got := w.log(meta.Selection{SinceID: ids[3], UntilID: ids[5]}); got != "A WRITE /g; A WRITE /f; A REMOVE /g" {
		t.Errorf("a part of the log is %q", got)
	}
	for i, want := range states {
		w.revert(restoreTo("/", ids[i]))
		w.wantListing(want)
		if i+1 < len(states) {
			w, ids := burst()
			undo := meta.RevertCall{Selection: meta.Selection{By: "A", SinceID: ids[i+1]}}
			for range 2 { // the second has nothing left to undo
				w.revert(undo)
				w.wantListing(want)
			}
		}
	}
	w, ids = burst()
	w.revert(meta.RevertCall{Selection: meta.Selection{By: "A", SinceID: ids[4], UntilID: ids[5]}})
	w.wantListing("f=3 g=4 i=6")
	w.revert(by("A"))
	w.wantListing("")

	w.wantRefusal(restoreTo("/", 9999), errs.Invalid, "no entry c9999")
	w.wantRefusal(meta.RevertCall{Selection: meta.Selection{By: "A", SinceID: ids[2], UntilID: ids[1]}}, errs.Invalid, "before its start")
	w.expire(w.now() + 1)
	w.wantRefusal(restoreTo("/", ids[0]), errs.Range, "has expired")
}

func TestRestoreIntoABurstKeepsLaterCommits(t *testing.T) {
	first, second := strings.Repeat("1", 40), strings.Repeat("2", 40)
	w := newHistoryWorld(t, "P line HEAD "+first+"; P mkdir objects; P line packed-refs #")
	w.write("description", "a bare repository")
	w.save("HEAD", second)
	w.revert(restoreTo("/", w.ids()[0]))
	w.wantListing("HEAD=" + first + " description=a bare repository packed-refs=" + second + " refs/replaced/HEAD")
}

func TestVersionsHaveABoundedCost(t *testing.T) {
	w := newHistoryWorld(t, "")
	checkpoints := func() uint64 {
		line, err := TimelineOf(w.view(), 1)
		w.must(err)
		return line.Last
	}
	for i := range 50 {
		w.write(fmt.Sprint("copied", i), "x")
	}
	if n := checkpoints(); n != 1 {
		t.Errorf("a copy takes %d checkpoints", n)
	}
	for i := range 100 {
		w.write("hot", fmt.Sprint(i))
	}
	if n := checkpoints(); n > 34 {
		t.Errorf("a file that is rewritten without pause takes %d checkpoints", n)
	}
	w.write("brief", "x")
	w.atOnce(&meta.Unlink{Parent: meta.RootIno, Name: "brief"})
	brief := w.entries(meta.Selection{Path: "/brief"}, 10)
	w.wantRefusal(restoreTo("/brief", brief[0].ID), errs.Range, "has not kept its state")
	w.wantRefusal(meta.RevertCall{Selection: meta.Selection{By: "A", SinceID: brief[1].ID}}, errs.Range, "has not kept its state")

	w.write("report", "result")
	between := w.now() + 1
	w.play("A rm report") // a second later
	w.revert(meta.RevertCall{Selection: meta.Selection{Path: "/report"}, At: between, Exact: true})
	if got := w.listing("P"); !strings.HasSuffix(got, "report=result") {
		t.Errorf("the drive has %s", got)
	}
}

func TestInexactTimeWarnsOrIsRefused(t *testing.T) {
	w := newHistoryWorld(t, "P put f 0")
	w.append("A", "/f", "1")
	at := w.now() + 1
	w.append("A", "/f", "2")
	for _, call := range []meta.RevertCall{
		{Selection: meta.Selection{Path: "/f"}, At: at}, {Selection: meta.Selection{By: "A", Since: at}},
	} {
		if reply, err := PreviewRevert(w.view(), w.options(call)); err != nil || !strings.Contains(reply.Warning, "has not kept its state") {
			t.Errorf("%+v: %+v, %v", call, reply, err)
		}
		call.Exact = true
		w.wantRefusal(call, errs.Range, "has not kept its state")
	}
}

func TestRestoreWarnsOfDataThatWasNeverSent(t *testing.T) {
	w := newHistoryWorld(t, "")
	w.atOnce(&meta.Make{Parent: meta.RootIno, Name: "f", Mode: meta.ModeRegular | 0o644}, &meta.Unlink{Parent: meta.RootIno, Name: "f"})
	call := restoreTo("/f", w.ids()[0])
	if reply, err := PreviewRevert(w.view(), w.options(call)); err != nil || !strings.Contains(reply.Warning, "never have sent") {
		t.Errorf("%+v, %v", reply, err)
	}
	call.Exact = true
	w.wantRefusal(call, errs.Range, "never have sent")
}

func TestRedoTakesBackOneStepAtATime(t *testing.T) {
	w, redo := newHistoryWorld(t, "P put f 123"), meta.RevertCall{Redo: true}
	w.wantRefusal(redo, errs.NotExist, "nothing to redo")
	w.play("A put bad 1")
	w.revert(by("A"))
	w.play("A put good 2; A put f a123")
	good := w.ids()
	w.revert(by("A"))
	w.play("B put f 123b")
	w.revert(redo)
	w.wantListing("f=a123b good=2")
	w.revert(by("A")) // a redone undo no longer counts as done
	w.wantListing("f=123b")
	w.revert(restoreTo("/good", good[len(good)-1]))
	for _, want := range []string{"f=123b", "f=a123b good=2", "bad=1 f=a123b good=2"} {
		w.revert(redo)
		w.wantListing(want)
	}
	w.wantRefusal(redo, errs.NotExist, "nothing to redo")
}

func TestRedoWithoutEffectCountsAsDone(t *testing.T) {
	w, redo := newHistoryWorld(t, ""), meta.RevertCall{Redo: true}
	for _, name := range []string{"first", "second"} {
		w.play("A put " + name + " 1")
		w.revert(by("A"))
	}
	w.play("B put second 1")
	w.revert(redo)
	w.revert(redo)
	w.wantListing("first=1 second=1")
}

func TestMergeSaysThatTheLastMergeWasUndone(t *testing.T) {
	for name, goBack := range map[string]func(before meta.EntryID) meta.RevertCall{
		"undo":           func(meta.EntryID) meta.RevertCall { return by("merge/F") },
		"undo of author": func(meta.EntryID) meta.RevertCall { return by("merger") },
		"restore":        func(before meta.EntryID) meta.RevertCall { return restoreTo("/", before) },
	} {
		w := newHistoryWorld(t, "")
		wantWarning := func(want bool) {
			t.Helper()
			if got := w.mergeInto("P", tree.MergeOptions{Author: "merger", Via: "merge/F"}).Warning; (got != "") != want {
				t.Errorf("%s: the warning is %q", name, got)
			}
		}
		w.play("A put a 1; fork; F put f 2")
		before := w.ids()
		w.do(&CreateSnapshot{Drive: 1, Name: "unmerged"})
		wantWarning(false)
		w.play("B put f 3")
		w.revert(by("B"))
		wantWarning(false)
		call := goBack(before[len(before)-1])
		w.revert(call)
		wantWarning(true)
		w.revert(meta.RevertCall{Redo: true})
		wantWarning(false)
		w.wantListing("a=1 f=2")

		w.revert(restoreTo("/", before[len(before)-1]))
		wantWarning(true)
		w.runPatch(w.drives["P"], meta.Version{Drive: 1, Snapshot: "unmerged"}, tree.MergeOptions{Via: "rollback/unmerged"})
		wantWarning(false)
		w.wantListing("a=1 f=2")
	}
}

// sealedIDs returns the IDs that a server lists, newest first.
func (w historyWorld) sealedIDs() (ids []meta.EntryID) {
	line, err := TimelineOf(w.view(), 1)
	w.must(err)
	page, err := line.ReadSealed(w.view(), &meta.TimelineCall{})
	w.must(err)
	for _, e := range page.Entries {
		ids = append(ids, e.ID)
	}
	return ids
}

func TestListedIDKeepsItsState(t *testing.T) {
	for first, second := range map[string]string{
		"A add f 1":             "A create junk; A add f 2",
		"A chmod f":             "A add f 2",
		"A create n; A add n 1": "A add n 2",
		"A create t; A add t 1": "A mv t f",
	} {
		w := newHistoryWorld(t, "P put f 0")
		w.playLinks(first, time.Millisecond)
		w.skew -= int64(time.Second)
		w.do(&SealHistory{Drive: 1})
		ids, want := w.sealedIDs(), w.linkListing()
		w.playLinks(second, time.Millisecond)
		if got := w.sealedIDs(); !slices.Equal(got, ids) {
			t.Errorf("%s between the seal and the listing changes the IDs from %v to %v", second, ids, got)
		}
		w.wantReverted(restoreTo("/", ids[0]), want)
	}
}

func TestNewHistoryHasNewIDs(t *testing.T) {
	w := newHistoryWorld(t, "")
	w.play("A put f 1")
	old := w.ids()[0]
	for range 2 {
		w.do(&SetHistory{Drive: 1})
		w.expire(0)
		w.do(&SetHistory{Drive: 1, Keep: int64(time.Hour)})
		w.play("A put f 2")
		w.wantRefusal(restoreTo("/", old), errs.Range, "has expired")
		w.wantReverted(by("A"), "f=1")
	}
	w.do(&SetHistory{Drive: 1})
	w.expire(0)
	w.do(&DropDrive{Drive: 1, Force: true})
	if n := w.historyKeys(); n != 0 {
		t.Errorf("a deleted drive leaves %d keys", n)
	}
}

func TestRedoFindsARestoreWithoutAMark(t *testing.T) {
	w, redo := newHistoryWorld(t, "P put note 1; P put work 2"), meta.RevertCall{Redo: true}
	w.do(&CreateSnapshot{Drive: 1, Name: "s"})
	w.play("A rm work; B put note 3")
	w.revert(by("A"))
	// A leader of cluster version 4 records a restore as it does a rollback.
	w.runPatch(w.drives["P"], meta.Version{Drive: 1, Snapshot: "s"}, tree.MergeOptions{Via: "restore"})
	w.wantReverted(redo, "note=3 work=2")
	w.wantReverted(redo, "note=3")
}

func TestUndoGoesBackTurnByTurn(t *testing.T) {
	for _, end := range []string{"none", "of the turn", "of the last turn"} {
		w := newHistoryWorld(t, "P put f 0")
		for _, text := range []string{"1", "2", "3"} {
			w.write("f", text)
		}
		ids := w.ids()
		for i, id := range slices.Backward(ids) {
			until := map[string]meta.EntryID{"of the turn": id, "of the last turn": ids[2]}[end]
			w.wantReverted(meta.RevertCall{Selection: meta.Selection{By: "A", SinceID: id, UntilID: until}}, fmt.Sprint("f=", i))
		}
	}
}

func TestUndoPassesTheUndoneWorkOfOthers(t *testing.T) {
	w := newHistoryWorld(t, "P put f 0")
	w.play("A put f 1; B put f 2")
	w.write("f", "3")
	ids := w.ids()
	w.wantReverted(meta.RevertCall{Selection: meta.Selection{By: "A", SinceID: ids[len(ids)-1]}}, "f=2")
	w.wantReverted(by("B"), "f=1")
	w.wantReverted(by("A"), "f=0")
}

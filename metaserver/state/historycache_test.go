package state

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
)

// A replica gets an entry in a Raft snapshot, while the leader's clock is behind the history.
func TestCacheDoesNotOutliveASkippedEntry(t *testing.T) {
	w := newHistoryWorld(t, "")
	w.play("A create f; A create g")
	w.index -= 2
	lagging := w.m
	w.m = *NewMachine(1)
	w.append("A", "/f", "1")
	w.m = lagging
	w.play("A create h")
}

// The failed operation leaves the paths in the cache, and an interval without a change.
func TestCacheDoesNotOutliveARollback(t *testing.T) {
	w := newHistoryWorld(t, "P mkdir a; P mkdir b; P snapshot")
	w.play("A mv a c; A mv b a; A mv c b")
	a := w.drives["A"]
	w.apply(Item{Session: a.session.Session, Epoch: 1, ID: 1 << 20, Op: &meta.Unlink{Parent: w.ino(a, "/a"), Name: "none"}})
	w.play("P rollback; B create a/f; B create b/g")
	if got := w.log(meta.Selection{By: "B"}); got != "B CREATE /a/f; B CREATE /b/g" {
		t.Errorf("got %q", got)
	}
}

func TestPathsCostAsTheirDepth(t *testing.T) {
	const depth = 600
	w, name := newHistoryWorld(t, ""), strings.Repeat("n", 250)
	var above, dir meta.Ino = 0, meta.RootIno
	w.do(&SetHistory{Drive: 1})
	for range depth {
		made := w.outcome(w.drives["P"], &meta.Make{Parent: dir, Name: name, Mode: meta.ModeDir})
		above, dir = dir, made.Result.(*meta.EntryResult).Attr.Ino
	}
	w.do(&SetHistory{Drive: 1, Keep: 1e15})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	w.call(w.drives["A"], &meta.Make{Parent: dir, Name: "f", Mode: meta.ModeRegular})
	runtime.ReadMemStats(&after)
	if n := (after.TotalAlloc - before.TotalAlloc) / depth; n > 20_000 {
		t.Errorf("an entry allocates %d bytes for each directory above its file", n)
	}
	w.call(w.drives["A"], &meta.Rename{OldParent: dir, OldName: "f", NewParent: above, NewName: "f"})
	logged := strings.Repeat("/"+name, meta.MaxPath/251)
	if got := w.log(meta.Selection{}); got != fmt.Sprintf("A CREATE %s; A RENAME %[1]s %[1]s", logged) {
		t.Errorf("got %q", strings.ReplaceAll(got, name, "n"))
	}
}

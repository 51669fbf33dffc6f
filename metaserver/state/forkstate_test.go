package state

import (
	"fmt"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

func (w *mergeWorld) stateOf(drive meta.DriveID) meta.ForkState {
	w.t.Helper()
	state, err := NewForkChecker(w.view()).State(drive)
	w.must(err)
	return state
}

func (w *mergeWorld) wantForkState(want meta.ForkState) {
	w.t.Helper()
	if got := w.stateOf(2); got != want {
		w.t.Errorf("the fork is %q, want %q", got, want)
	}
}

// compareForkStateWithDiff runs after every merge in the tests of this package.
func (w *mergeWorld) compareForkStateWithDiff() {
	w.t.Helper()
	if state := w.stateOf(2); state != "" && state != meta.ForkOrphaned {
		changes, err := Diff(w.view(), &meta.DiffCall{To: meta.Version{Drive: 2}})
		if err != nil || (state == meta.ForkChanged) != (len(changes) > 0) {
			w.t.Fatalf("the fork is %s, and its diff has %d changes, %v", state, len(changes), err)
		}
	}
}

func TestForkStates(t *testing.T) {
	for steps, want := range map[string]meta.ForkState{
		"P put a 2":                                  meta.ForkUnchanged,
		"P put a 2; P put d/new 1; update":           meta.ForkUnchanged,
		"F put tmp 1; F rm tmp":                      meta.ForkUnchanged,
		"F mv a b; F mv b a":                         meta.ForkUnchanged,
		"F put " + meta.TempPrefix + "x 1":           meta.ForkUnchanged,
		"F snapshot; F put a 2; F rollback":          meta.ForkUnchanged,
		"F put d/b 2":                                meta.ForkChanged,
		"F chmod a":                                  meta.ForkChanged,
		"F rm a":                                     meta.ForkChanged,
		"F put a 2; P put c 1; update":               meta.ForkChanged,
		"F put a 2; merge":                           meta.ForkMerged,
		"F put a 2; merge; P put a 3":                meta.ForkMerged,
		"F put a 2; merge; P put a 3; update":        meta.ForkMerged,
		"F put a 2; merge; F put a 3":                meta.ForkChanged,
		"F put a 2; P put a 3; merge":                meta.ForkChanged, // a conflict
		"F put a 2; F put c 1; merge exclude=c":      meta.ForkChanged,
		"F put a 2; F put c 1; merge path=/a":        meta.ForkChanged,
		"F put c 1; merge exclude=c; merge":          meta.ForkMerged,
		"F put a 2; merge exclude=c":                 meta.ForkMerged,
		"F put a 2; P snapshot; merge; P rollback":   meta.ForkChanged,
		"F put c 1; merge exclude=c; F rm c; update": meta.ForkMerged,
	} {
		t.Run(steps, func(t *testing.T) {
			w := newMergeWorld(t)
			w.play("P put a 1; P put d/b 1; fork; " + steps)
			w.wantForkState(want)
		})
	}
}

func TestForkStateIgnoresOnlyTheIndexOfGit(t *testing.T) {
	for file, want := range map[string]meta.ForkState{".git/index": meta.ForkUnchanged, ".git/objects/a": meta.ForkChanged, "index": meta.ForkChanged} {
		w := newMergeWorld(t)
		w.play("P put .git/HEAD 1; P put .git/index 1; P mkdir .git/objects; P mkdir .git/refs; fork; F put " + file + " 2")
		w.wantForkState(want)
	}
}

func TestForkStateWithoutADiff(t *testing.T) {
	w := newMergeWorld(t)
	w.play("fork; F put a 1")
	if parent, missing := w.stateOf(1), w.stateOf(9); parent != "" || missing != "" {
		t.Errorf("the parent is %q, and a missing drive %q", parent, missing)
	}
	w.do(&BeginMerge{Drive: 2, ID: 1, From: meta.Version{Drive: 1}})
	w.wantForkState(meta.ForkUnknown)
	w.finishMerge(w.drives["F"])
	w.deleteDrive(w.drives["P"])
	w.wantForkState(meta.ForkOrphaned)
}

// The only difference comes after many records that make none.
func TestForkStateLooksBeyondTheFirstRecords(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put z 1; fork")
	for i := range 300 {
		w.play(fmt.Sprintf("P create f%d", i))
	}
	w.play("update")
	w.wantForkState(meta.ForkUnchanged)
	w.play("F chmod z")
	w.wantForkState(meta.ForkChanged)
}

func TestForkStateAfterAnUndo(t *testing.T) {
	w := newHistoryWorld(t, "P put a 1")
	w.play("A put early 1")
	w.revert(by("A"))
	w.play("fork; F put a 2")
	w.mergeInto("P", tree.MergeOptions{Author: "admin", Via: "merge/F"})
	w.play("B put other 1")
	w.revert(by("B"))
	w.wantForkState(meta.ForkMerged)
	w.revert(by("merge/F"))
	w.wantForkState(meta.ForkUndone)
	w.revert(meta.RevertCall{Redo: true})
	w.wantForkState(meta.ForkMerged)
}

func TestForkStateCostsFewReads(t *testing.T) {
	w := newLargeTreeWorld(t, 3000, true)
	check := func(fork meta.DriveID, want meta.ForkState) {
		w.view(func(v kv.View) {
			var spent cost
			state, err := NewForkChecker(costView{v, &spent}).State(fork)
			t.Logf("%s: %d gets, %d scans", state, spent.gets, spent.scans)
			if state != want || err != nil || spent.gets+spent.scans > 100 {
				t.Errorf("want %s with few reads; %v", want, err)
			}
		})
	}
	w.fill(2)
	check(2, meta.ForkChanged)
	w.merge(meta.Version{Drive: 2}, tree.MergeOptions{})
	check(2, meta.ForkMerged)
	check(3, meta.ForkUnchanged)
}

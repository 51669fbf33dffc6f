package planner_test

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const forwardRepository = "F put .git/HEAD 1; F put .git/objects/1 1; F put .git/refs/m 1; "

func TestFastForward(t *testing.T) {
	const repository = ".git/HEAD=1 .git/objects/1=1 .git/refs/m=1 "
	runMergeCases(t, []mergeCase{
		{"F put a 1; merge forward; F put a 2; F mv d e; merge forward; merge forward", "", "a=2 e/b=678"},
		{"F put a 1; merge; F put a 2; merge forward; P put x 1; F put a 3; merge", "", "a=3 d/b=678 x=1"},
		{"P put x 1; update; F rm x; merge forward", "", "a=12345 d/b=678"},
		{"F put a 1; merge forward; P snapshot; F snapshot; F put a 2; merge forward; F put a 3; merge forward", "", "a=3 d/b=678"},
		{forwardRepository + "F put .git/objects/2 2; merge forward; P put .git/index 1; F rm .git/objects/2; merge forward", "", repository + "a=12345 d/b=678"},
		// What is left out stays pending.
		{"F put a 1; F put d/b 2; merge forward path=d; has P a=12345 d/b=2; merge forward", "", "a=1 d/b=2"},
		{"F put a 1; F put d/b 2; merge forward exclude=a; merge forward path=d; has P a=12345 d/b=2; merge", "", "a=1 d/b=2"},
		{"F ln a c; merge forward; F put a 1; merge forward exclude=c; has P a=1 c=12345 d/b=678; merge forward; P put a 2", "", "a=2 c=2 d/b=678"},
		{"F put d/b 1; F mv d e; merge forward exclude=b; has P a=12345 e/b=678; merge forward", "", "a=12345 e/b=1"},
		{"F put d/c 1; merge forward; F rm d/b; F mv d e; merge forward exclude=b; has P a=12345 e/b=678 e/c=1; merge forward", "", "a=12345 e/c=1"},
		{"F db x.db 1; F put x.db-wal 2; merge forward exclude=*.db", "", "a=12345 d/b=678"},
		{"F text .merge-units a c; F put a 1; F put c 2; merge forward exclude=c", "", ".merge-units=a c a=12345 d/b=678"},
		{forwardRepository + "F put .git/hooks/h 1; merge forward programs", "", repository + "a=12345 d/b=678"},
		{forwardRepository + "F put .git/hooks/h 1; merge forward; F put .git/hooks/h 2; merge forward programs", "", ".git/HEAD=1 .git/hooks/h=1 .git/objects/1=1 .git/refs/m=1 a=12345 d/b=678"},
	})
}

func TestFastForwardIsRefused(t *testing.T) {
	for steps, want := range map[string]errs.Kind{
		"P put x 1":                errs.Exist,
		"merge forward; P chmod a": errs.Exist,
		"F put a 1; merge forward exclude=a; P put a 2":    errs.Exist,
		"P snapshot; F put a 1; merge forward; P rollback": errs.Exist,
		"F db x.db 1; F put x.db-wal 2":                    errs.Invalid,
	} {
		w := newMergeWorld(t)
		w.play("P put a 12345; fork; " + steps)
		o := tree.MergeOptions{MergeOptions: meta.MergeOptions{FastForward: true, Exclude: []string{"*-wal"}}, Contents: tree.NewMergeContents(w)}
		if _, err := state.PreviewMergeWith(w.view(), w.drives["F"].id, o); !errs.Is(err, want) {
			t.Errorf("after %s: %v, want %v", steps, err, want)
		}
	}
}

func TestFastForwardCounts(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put a 1; P put b 1; fork; F put a 2; F rm b; F put c 3; F put x/y 4")
	if r := w.playMerge([]string{"merge", "forward", "exclude=x"}); r.Added != 1 || r.Modified != 1 || r.Removed != 1 || r.LeftOut != 1 {
		t.Errorf("%+v", r)
	}
	if r := w.playMerge([]string{"merge", "forward"}); r.Added != 2 || r.Modified+r.Removed+r.LeftOut != 0 {
		t.Errorf("%+v", r)
	}
}

package planner_test

import (
	"strings"
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const unfinishedName = meta.TempPrefix + "part"

// In the steps, ~ is the name under which release 0.6 uploads.
func TestUnfinishedFilesAreLeftAlone(t *testing.T) {
	cases := []mergeCase{
		{"F put ~ 1; F put n/~ 1; F put n/m 2; merge", "", "a=12345 d/b=678 n/m=2"},
		{"F put ~ 1; merge; F put ~ 12; merge; F ln ~ big; F rm ~; merge", "", "a=12345 big=12 d/b=678"},
		{"F put ~ 12; F ln ~ big; merge; F rm ~; merge", "", "a=12345 big=12 d/b=678"},
		{"P put ~ 1; F put ~ 2; merge; update; has F ~=2 a=12345 d/b=678", "", "~=1 a=12345 d/b=678"},
		{"F put d/~ 1; merge; F rm d/~; F rm d/b; F rm d; merge", "", "a=12345"},
		{"P put ~ 1; P snapshot; P put ~ 12; P put a 1; P rollback", "", "~=12 a=12345 d/b=678"},
		{"P put ~ 1; P snapshot; P ln ~ big; P rm ~; P rollback", "", "a=12345 d/b=678"},
		{"P snapshot; P put n/~ 1; P rollback", "", "a=12345 d/b=678"},
	}
	for i, c := range cases {
		cases[i].steps, cases[i].want = strings.ReplaceAll(c.steps, "~", unfinishedName), strings.ReplaceAll(c.want, "~", unfinishedName)
	}
	runMergeCases(t, cases)
}

func TestDiffLeavesOutUnfinishedFiles(t *testing.T) {
	w := newMergeWorld(t)
	w.play("P put d/a 1; fork; F put d/a 2; F put d/" + unfinishedName + " 3")
	changes, err := state.Diff(w.view(), &meta.DiffCall{To: meta.Version{Drive: 2}})
	w.must(err)
	if len(changes) != 1 || string(changes[0].Path) != "/d/a" {
		t.Errorf("the fork's changes: %+v", changes)
	}
}

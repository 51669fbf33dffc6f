package state

import (
	"fmt"
	"testing"
	"time"

	"agentdrive/internal/testing/kvtest"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// newPagedMerge returns a fork with new files, a changed file and a removed one, and the pages of its merge, which has begun.
func newPagedMerge(t *testing.T, version meta.ClusterVersion, history bool) (*mergeWorld, []*StagePatch) {
	w := newMergeWorldAt(t, version)
	if history {
		w.do(&SetHistory{Drive: 1, Keep: int64(time.Hour)})
	}
	w.play("P put changed 1; P put removed 1; P create empty; fork; F put changed 2; F rm removed; F put empty 3; F put d/a 4; F put d/e/b 5; F put c 6; P put own 7")
	w.do(&BeginMerge{Drive: 1, ID: 1, From: meta.Version{Drive: 2}})
	m, _, err := MergeInto(w.view(), 1)
	w.must(err)
	var pages []*StagePatch
	_, err = m.StageIf(w.view(), tree.MergeOptions{}, w.now(), nil, func(page *StagePatch) error {
		for len(page.Records) > 1 {
			pages, page.Records = append(pages, &StagePatch{Drive: 1, ID: 1, Records: page.Records[:1]}), page.Records[1:]
		}
		pages = append(pages, page)
		return nil
	})
	w.must(err)
	return w, pages
}

const unmergedFiles, mergedFiles = "changed=1 empty= own=7 removed=1", "c=6 changed=2 d/a=4 d/e/b=5 empty=3 own=7"

// The leader may be lost after any record. The next merge must not meet what the first has written ahead of its commit.
func TestMergeAbandonedAfterEachRecord(t *testing.T) {
	for _, history := range []bool{false, true} {
		for staged := 0; ; staged++ {
			w, pages := newPagedMerge(t, meta.ClusterV5, history)
			if staged == len(pages) {
				break
			}
			for _, page := range pages[:staged] {
				w.do(page)
			}
			w.finishMerge(w.drives["P"])
			if got := w.listing("P"); got != unmergedFiles {
				t.Fatalf("abandoned after %d records: %s", staged, got)
			}
			w.play("merge")
			if w.listing("P") != mergedFiles {
				t.Fatalf("merged again after %d records: %s", staged, w.listing("P"))
			}
			w.deleteDrives()
		}
	}
}

func TestClusterVersionRisesDuringAMerge(t *testing.T) {
	for _, commit := range []bool{false, true} {
		for before := 0; ; before++ {
			w, pages := newPagedMerge(t, meta.ClusterV4, true)
			if before == len(pages) {
				break
			}
			for i, page := range pages {
				if i == before {
					w.do(&RaiseVersion{Version: meta.ClusterV5})
				}
				if commit || !page.Commit {
					w.do(page)
				}
			}
			w.finishMerge(w.drives["P"])
			if got := w.listing("P"); commit && got != mergedFiles || !commit && got != unmergedFiles {
				t.Fatalf("raised after %d records, committed %v: %s", before, commit, got)
			}
			w.deleteDrives()
		}
	}
}

// A prediction survives writes to the target, unless it has read what they change.
func TestPlanIsKeptBesideAWriter(t *testing.T) {
	for meanwhile, wantKept := range map[string]bool{
		"P put log/a 2": true, "P put log/b 2": true, "P put notes 2": true, "P rm src/other": true, "P mv log old": true,
		"P put src/edited 9": false, "P put new/x 2": false, "P chmod src/edited": false, "P mv src lib": false, "F put later 2": false,
	} {
		w := newMergeWorld(t)
		w.play("P put log/a 1; P put src/edited 1; P put src/other 1; fork; F put src/edited 2")
		for i := range 5 {
			w.put(w.drives["F"], fmt.Sprint("/new/", i), "text")
		}
		begin, before := BeginMerge{Drive: 1, ID: 1, From: meta.Version{Drive: 2}}, w.view()
		o := tree.MergeOptions{Last: new(tree.LastPlan), Prefer: meta.MergeTheirs, Contents: tree.NewMergeContents(w)}
		_, err := PredictMerge(before, begin, o, w.now(), nil)
		w.must(err)
		w.play(meanwhile)
		w.do(&begin)
		o.Last.Confirm(kvtest.ChangedKeys(before, w.view(), append(w.space(w.drives["P"]).PlannedKeys(), w.space(w.drives["F"]).PlannedKeys()...)))
		m, _, err := MergeInto(w.view(), 1)
		w.must(err)
		o.Path = "/missing" // fails a new plan
		if _, err = m.StageIf(w.view(), o, w.now(), nil, func(*StagePatch) error { return nil }); (err == nil) != wantKept {
			t.Errorf("%s: the plan is kept: %v, want %v", meanwhile, err == nil, wantKept)
		}
	}
}

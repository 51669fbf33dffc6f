package server

import (
	"slices"
	"testing"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/fakeclock"
	"agentdrive/metaserver/meta"
)

func TestDiffPages(t *testing.T) {
	changes := make([]meta.PathChange, 1000)
	for i := range changes {
		changes[i] = meta.PathChange{Path: make([]byte, 2000), New: meta.FileInfo{Size: uint64(i)}}
	}
	diffs := pagedDiffs{clock: clock.Real{}}
	page, err := diffs.first(meta.DiffCall{Path: "/a"}, changes)
	if _, err := diffs.next(meta.DiffCall{Path: "/b", Cursor: page.Cursor}); !errs.Is(err, errs.Stale) {
		t.Errorf("the cursor of another diff: %v", err)
	}
	var got []meta.PathChange
	for ; err == nil && page.Cursor != ""; page, err = diffs.next(meta.DiffCall{Path: "/a", Cursor: page.Cursor}) {
		got = append(got, page.Changes...)
	}
	if err != nil || len(got) == 0 || len(got)+len(page.Changes) != len(changes) || page.Changes[0].New.Size != uint64(len(got)) || diffs.changes != 0 {
		t.Errorf("%d changes before the last page, %d kept, %v", len(got), diffs.changes, err)
	}
}

func TestUnreadDiffExpires(t *testing.T) {
	now := fakeclock.New(time.Now())
	diffs := pagedDiffs{clock: now}
	page := must(diffs.first(meta.DiffCall{}, slices.Repeat([]meta.PathChange{{Path: make([]byte, 2000)}}, 1000)))
	now.Advance(diffLifetime)
	if _, err := diffs.next(meta.DiffCall{Cursor: page.Cursor}); !errs.Is(err, errs.Stale) || diffs.changes != 0 {
		t.Errorf("%d changes are kept, %v", diffs.changes, err)
	}
}

// A released leader would ignore the options, and list everything.
func TestDiffOptionsNeedTheirClusterVersion(t *testing.T) {
	w := newWorld(t)
	w.srv.cfg.MaxClusterVersion = meta.ClusterV3
	w.drive("demo")
	for _, call := range []meta.DiffCall{{Parent: true}, {Gitignore: true}, {Exclude: meta.PatternsOf([]string{"*.o"})}} {
		_, err := w.mc.DiffWith(w.ctx, "demo", "demo", call)
		wantError(t, err, errs.Version, "needs cluster version 4")
	}
	must(w.mc.Diff(w.ctx, "demo", "demo", "", ""))
}

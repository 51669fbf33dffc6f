package server

import (
	"context"
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/kvtest"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// newRollback returns a drive with the file "later", and a merger that rolls it back to before.
func newRollback(t *testing.T) (g *memGroup, m *merger, begin state.BeginMerge, later meta.Ino) {
	g = newMemGroup(t)
	g.commit(&state.CreateSnapshot{Drive: memDrive, Name: "s"})
	begin = state.BeginMerge{Drive: memDrive, From: meta.Version{Drive: memDrive, Snapshot: "s"}}
	return g, &merger{group: g, ctx: t.Context(), clock: g.clock}, begin, g.file("later")
}

func TestFailedMergeLeavesTheDriveOpen(t *testing.T) {
	g, m, begin, later := newRollback(t)
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	unchanged := func(err error, kind errs.Kind, text string) {
		t.Helper()
		wantError(t, err, kind, text)
		if left := must(read(g.view, state.Merges)); len(left) > 0 || !g.has("later") {
			t.Fatalf("after %v: merges %+v, file kept: %v", err, left, g.has("later"))
		}
	}
	_, err := m.run(gone, begin, tree.MergeOptions{}, true, "")
	unchanged(err, errs.Canceled, "")
	_, err = m.run(t.Context(), begin, tree.MergeOptions{}, true, "s")
	unchanged(err, errs.Exist, "already has a snapshot")
	g.users = []core.FileUser{{FileUse: meta.FileUse{Ino: later, Kind: meta.UseLocked, PID: 42}}}
	_, err = m.run(gone, begin, tree.MergeOptions{}, false, "")
	unchanged(err, errs.Busy, "locked by process 42")

	if reply, err := m.run(t.Context(), begin, tree.MergeOptions{}, true, ""); err != nil || !reply.Applied || g.has("later") {
		t.Errorf("forced: %+v, %v", reply, err)
	}
}

func TestLargeMergeReportsProgressAndCanBeInterrupted(t *testing.T) {
	g, m, begin, _ := newRollback(t)
	for i := range readsPerCheck {
		g.file(fmt.Sprint(i))
	}
	var last meta.Progress
	interruptedAt := func(at func() bool) context.Context {
		ctx, interrupt := context.WithCancel(t.Context())
		t.Cleanup(interrupt)
		g.beforeSubmit = func(state.Internal) error {
			last = m.progress.of(memDrive)
			if at() {
				interrupt()
			}
			return nil
		}
		return ctx
	}
	ctx := interruptedAt(func() bool { return last.Staged == 1 })
	_, err := m.run(ctx, begin, tree.MergeOptions{}, true, "")
	wantError(t, err, errs.Canceled, "")
	_, err = m.run(ctx, begin, tree.MergeOptions{}, true, "")
	wantError(t, err, errs.Canceled, "")
	if len(g.recalled) != 1 || len(g.files()) != readsPerCheck+2 {
		t.Fatalf("%d attempts have left %d files", len(g.recalled), len(g.files()))
	}

	ctx = interruptedAt(func() bool { return last.Applied == 1 })
	if reply, err := m.run(ctx, begin, tree.MergeOptions{}, true, ""); err != nil || !reply.Applied || len(g.files()) != 1 {
		t.Errorf("%+v, %v; %d files", reply, err, len(g.files()))
	}
	if last.Read < readsPerCheck || last.Staged < 3 || last.Applied != last.Staged-1 || m.progress.of(memDrive) != (meta.Progress{}) {
		t.Errorf("before the last page: %+v, afterwards: %+v", last, m.progress.of(memDrive))
	}
}

// watchKeys compares the pairs, so unlike a real watch it misses a write that changes nothing.
func (g *memGroup) watchKeys(prefixes [][]byte) func() ([]string, bool) {
	before := g.store.View()
	return func() ([]string, bool) { return kvtest.ChangedKeys(before, g.store.View(), prefixes), true }
}

func TestCommittedMergeIsFinishedByTheNextLeader(t *testing.T) {
	g, m, begin, _ := newRollback(t)
	g.beforeSubmit = func(op state.Internal) error {
		if _, last := op.(*state.AdvanceMerge); last {
			return g.leadingError()
		}
		return m.finishAbandoned() // a merge that is running is left alone
	}
	if reply, err := m.run(t.Context(), begin, tree.MergeOptions{}, true, ""); err != nil || !reply.Applied || len(must(read(g.view, state.Merges))) != 1 {
		t.Fatalf("%+v, %v", reply, err)
	}
	g.beforeSubmit = nil
	if err := m.finishAbandoned(); err != nil || g.has("later") || len(must(read(g.view, state.Merges))) > 0 {
		t.Errorf("file kept: %v, %v", g.has("later"), err)
	}
}

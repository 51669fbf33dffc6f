package core

import (
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A writer hears when a watcher has its size, and waits only once for a silent one.
func TestSizeWatch(t *testing.T) {
	w, _, f := two(t, "")
	grow := func(id meta.OpID, size uint64) { w.op(1, id, &meta.SetAttr{Ino: f, Set: meta.SetSize, Size: size}) }
	notice := func(size uint64) *meta.SizeSeen {
		t.Helper()
		n := take[*meta.SizeChanged](w, 2)
		if n.Attr.Size != size {
			t.Fatalf("size %d, want %d", n.Attr.Size, size)
		}
		return &meta.SizeSeen{ID: n.ID, Ino: f}
	}
	announcing := func(done bool) {
		t.Helper()
		if got := take[*meta.Announcing](w, 1); got.Done != done {
			t.Fatalf("%+v", got)
		}
	}
	w.frame(1, &meta.Watch{})
	w.frame(2, &meta.Watch{Files: []meta.Ino{f, 999}})
	first := notice(0)

	grow(1, 10)
	announcing(false)
	take[*meta.Reply](w, 1)
	w.frame(2, first) // it is older than the change
	w.nothing(1)
	w.frame(2, notice(10))
	announcing(true)

	grow(2, 20)
	announcing(false)
	take[*meta.Reply](w, 1)
	late := notice(20)
	for range 2 {
		w.later(w.s.tickInterval())
	}
	announcing(true)
	grow(3, 30)
	take[*meta.Reply](w, 1)
	w.nothing(1)
	w.frame(2, late)
	notice(30)

	w.step(StreamClosed{2})
	if n := len(w.s.watchers.byInode) + len(w.s.watchers.awaited); n != 0 {
		t.Errorf("%d watches are left", n)
	}
}

func TestOverwritesAreNotAnnounced(t *testing.T) {
	w, _, f := two(t, "")
	write := func(id meta.OpID, text string) {
		w.op(1, id, &meta.Write{Ino: f, Extents: []meta.Extent{{Kind: meta.ExtentInline, Len: uint32(len(text)), Inline: []byte(text)}}})
	}
	see := func(size uint64) {
		t.Helper()
		n := take[*meta.SizeChanged](w, 2)
		if n.Attr.Size != size {
			t.Fatalf("size %d, want %d", n.Attr.Size, size)
		}
		w.frame(2, &meta.SizeSeen{ID: n.ID, Ino: f})
	}
	w.frame(1, &meta.Watch{})
	w.frame(2, &meta.Watch{Files: []meta.Ino{f}})
	see(0)

	// The second write gets no notice of its own, but waits for that of the first.
	for id, text := range []string{"98", "99"} {
		write(meta.OpID(id+1), text)
		take[*meta.Announcing](w, 1)
		take[*meta.Reply](w, 1)
	}
	see(2)
	take[*meta.Announcing](w, 1)
	take[*meta.Announcing](w, 1)

	write(3, "00")
	take[*meta.Reply](w, 1)
	w.op(1, 4, &meta.SetAttr{Ino: f, Set: meta.SetSize, Size: 2})
	take[*meta.Reply](w, 1)
	w.nothing(1)
	w.nothing(2)

	write(5, "100")
	see(3)
}

// Clients that have sent no Watch would not understand Moved.
func TestMovedAndPathOf(t *testing.T) {
	w, d, _ := two(t, "")
	for st := StreamID(1); st <= 2; st++ {
		w.call(st, 1, &meta.Lookup{Parent: 1, Name: "d"})
		w.frame(st, &meta.Release{Leases: []meta.Grant{{Ino: 1}, {Ino: d}}})
	}
	w.frame(1, &meta.Watch{})
	e := made(t, w.call(9, 3, mkdirIn(1, "e")))
	w.call(9, 4, &meta.Rename{OldParent: 1, OldName: "d", NewParent: e, NewName: "new"})
	if got := take[*meta.Moved](w, 1); got.Dir != d {
		t.Errorf("%+v", got)
	}
	w.nothing(2)
	o := w.call(1, 2, &meta.PathOf{Top: 1, Dir: d}).Outcome
	if path, ok := o.Result.(*meta.NamesResult); !ok || !slices.Equal(path.Names, []string{"e", "new"}) {
		t.Errorf("%+v", o)
	}
	if o := w.call(1, 3, &meta.PathOf{Top: d, Dir: e}).Outcome; o.Err == nil || o.Err.Kind != errs.NotExist {
		t.Errorf("the way up: %+v", o)
	}
}

func TestRenameOfAFileCostsOneReadForAllSessions(t *testing.T) {
	w, d, _ := two(t, "")
	made(t, w.call(9, 3, &meta.Make{Parent: d, Name: "old", Mode: meta.ModeRegular}))
	for st := StreamID(20); st < 30; st++ {
		w.open(st)
		w.call(st, 1, &meta.Lookup{Parent: 1, Name: "d"})
		w.frame(st, &meta.Release{Leases: []meta.Grant{{Ino: 1}, {Ino: d}}})
		w.frame(st, &meta.Watch{})
	}
	before := w.s.tokens.last
	w.call(9, 4, &meta.Rename{OldParent: d, OldName: "old", NewParent: d, NewName: "new"})
	if n := w.s.tokens.last - before; n >= 10 {
		t.Errorf("%d reads and proposals", n)
	}
}

// A rollback ends when the watchers have their new sizes, or the term ends.
func TestRollbackIsAnnounced(t *testing.T) {
	for _, failover := range []bool{false, true} {
		w, _, f := two(t, "")
		w.submit(&state.CreateSnapshot{Drive: 1, Name: "s"})
		w.submit(&state.BeginMerge{Drive: 1, ID: 7, From: meta.Version{Drive: 1, Snapshot: "s"}})
		w.frame(2, &meta.Watch{Files: []meta.Ino{f}})
		w.frame(2, &meta.SizeSeen{ID: take[*meta.SizeChanged](w, 2).ID, Ino: f})

		w.hold = func(ef Effect) bool { _, ok := ef.(Submitted); return ok }
		w.submit(&state.AdvanceMerge{Drive: 1, ID: 7})
		notice := take[*meta.SizeChanged](w, 2)
		if len(w.queue) > 0 {
			t.Fatalf("before the watcher's answer: %+v", w.queue)
		}
		if failover {
			w.step(LostLeadership{})
			w.run()
		} else {
			w.frame(2, &meta.SizeSeen{ID: notice.ID, Ino: f})
		}
		if len(w.queue) != 1 || w.queue[0].(Submitted).Outcome.Err != nil {
			t.Errorf("failover %v: the results are %+v", failover, w.queue)
		}
	}
}

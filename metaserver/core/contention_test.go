package core

import (
	"fmt"
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

const crowd = maxTimeSlices + 1

// crowded returns a world in which the sessions 1 to crowd have just changed a directory and a
// file, and hold no leases.
func crowded(t *testing.T, brk string) (w *world, dir, file meta.Ino) {
	w = newWorld(t, brk)
	w.accessLeases = true
	w.open(9)
	dir, file = made(t, w.call(9, 1, mkdirIn(1, "d"))), made(t, w.call(9, 2, mk("f")))
	w.frame(9, &meta.Close{})
	for st := StreamID(1); st <= crowd; st++ {
		w.open(st)
		w.useTimeSlices(true, st)
	}
	for st := StreamID(1); st <= crowd; st++ {
		w.call(st, 1, mkdirIn(dir, fmt.Sprint(st)))
		w.call(st, 2, appendTo(file))
		w.frame(st, &meta.Reclaim{Last: true})
	}
	return w, dir, file
}

func appendTo(file meta.Ino) *meta.Write {
	return &meta.Write{Ino: file, Append: true, Extents: []meta.Extent{{Kind: meta.ExtentInline, Len: 1, Inline: []byte("x")}}}
}

func (w *world) hasAccessLease(st StreamID, dir meta.Ino) bool {
	l := w.s.sessions.byID[w.ids[st]].lease(dir)
	return l != nil && l.accessOnly
}

func TestAccessLeaseOutlastsChangesOfEntries(t *testing.T) {
	w, dir, _ := crowded(t, "")
	w.call(1, 10, &meta.GetAttr{Ino: dir})
	if !w.hasAccessLease(1, dir) {
		t.Fatal("no access lease")
	}
	w.call(2, 10, mkdirIn(dir, "new"))
	w.call(2, 11, &meta.Rmdir{Parent: dir, Name: "new"})
	wantGrants(t, w.call(1, 11, &meta.ReadDir{Dir: dir, Limit: 9, Plus: true}), "")
	w.nothing(1)
	w.op(2, 12, &meta.SetAttr{Ino: dir, Set: meta.SetMode, Mode: 0o700})
	w.nothing(2)
	w.frame(1, &meta.Ack{Recall: w.wantRecall(1, show64(dir)+" release").ID})
	take[*meta.Reply](w, 2)
}

func TestNoAccessLeaseWhileTheModeChanges(t *testing.T) {
	for _, brk := range []string{"", "A-stale-grant"} {
		w, dir, _ := crowded(t, brk)
		w.hold = holdPropose
		w.op(2, 10, &meta.SetAttr{Ino: dir, Set: meta.SetMode, Mode: 0o700})
		w.call(1, 10, &meta.GetAttr{Ino: dir})
		if w.hasAccessLease(1, dir) != (brk != "") {
			t.Errorf("with rule %q broken, the access lease is %v", brk, w.hasAccessLease(1, dir))
		}
	}
}

func TestAccessLeaseCoversAbsentNames(t *testing.T) {
	for _, brk := range []string{"", "A-stale-absence", "A-keep-absence"} {
		w, dir, _ := crowded(t, brk)
		find := &meta.FindAbsent{Dir: dir, Names: []string{"1", "absent", "changing"}}
		wantGrants(t, w.call(1, 10, find), "")
		w.call(1, 11, &meta.GetAttr{Ino: dir})
		w.hold = holdPropose
		w.op(2, 10, mkdirIn(dir, "changing"))
		reply := w.call(1, 12, find)
		w.release()
		w.call(3, 10, mkdirIn(dir, "other"))
		w.nothing(1)
		w.op(3, 11, mkdirIn(dir, "absent"))
		absent := reply.Outcome.Result.(*meta.NamesResult).Names
		if right := len(reply.Grants) == 2 && slices.Equal(absent, []string{"absent"}) && len(w.sent[1]) == 1 && len(w.sent[3]) == 0; right != (brk == "") {
			t.Errorf("with rule %q broken, %v are absent, and a creation sends %s", brk, absent, showFrames(w.sent[1]))
		}
	}
}

// An ordinary grant replaces an access lease, so the next change of an entry must recall it.
func TestLeasesReturnAfterContention(t *testing.T) {
	w, dir, _ := crowded(t, "")
	w.call(1, 10, &meta.GetAttr{Ino: dir})
	w.later(w.s.contentionWindow() + 1)
	wantGrants(t, w.call(1, 11, &meta.Lookup{Parent: dir, Name: "new"}), show64(dir)+"r")
	w.op(2, 10, mkdirIn(dir, "new"))
	w.wantRecall(1, show64(dir)+" names new")
}

func TestSoleWriterEndsContention(t *testing.T) {
	w, _, file := crowded(t, "")
	for i := range meta.OpID(soleWriterRun) {
		want := ""
		if i == soleWriterRun-1 {
			want = show64(file) + "w"
		}
		wantGrants(t, w.call(1, 10+i, appendTo(file)), want)
	}
}

func TestAppendsShareACommit(t *testing.T) {
	w, _, file := crowded(t, "")
	w.hold = holdPropose
	for st := StreamID(1); st <= crowd; st++ {
		w.op(st, 10, appendTo(file))
	}
	if n := len(w.s.proposals.unfinished()); n != crowd {
		t.Fatalf("%d of %d appends are proposed", n, crowd)
	}
	w.release()
	for st := StreamID(1); st <= crowd; st++ {
		if off := take[*meta.Reply](w, st).Outcome.Result.(*meta.AttrResult).Off; off != uint64(crowd+st-1) {
			t.Errorf("append %d is at %d", st, off)
		}
	}
}

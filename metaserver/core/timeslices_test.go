package core

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/meta"
)

// useTimeSlices announces time slices on the streams.
func (w *world) useTimeSlices(directories bool, streams ...StreamID) {
	for _, st := range streams {
		w.frame(st, &meta.TimeSlices{Directories: directories})
	}
}

// takeOver has a session acquire a write lease that another one holds, and returns the reply.
func (w *world) takeOver(to, from StreamID, id meta.OpID, ino meta.Ino) *meta.Reply {
	w.t.Helper()
	w.op(to, id, wantWrite(ino))
	recall := w.wantRecall(from, show64(ino)+" release")
	w.frame(from, &meta.Ack{Recall: recall.ID})
	return take[*meta.Reply](w, to)
}

// S9: the lease of a file or directory moves back and forth without becoming contended.
func TestS9LeaseKeepsMoving(t *testing.T) {
	w, d, f := two(t, "")
	w.useTimeSlices(true, 1, 2)
	id := meta.OpID(0)
	for _, ino := range []meta.Ino{f, d} {
		id++
		wantGrants(t, w.call(1, id, wantWrite(ino)), show64(ino)+"w")
		holder := StreamID(1)
		for range 3 * maxTimeSlices {
			id += 2
			if ino == d {
				entry := made(t, w.call(holder, id-1, mkdirIn(d, fmt.Sprint(id))))
				w.frame(holder, &meta.Release{Leases: []meta.Grant{{Ino: entry}}})
			}
			wantGrants(t, w.takeOver(3-holder, holder, id, ino), show64(ino)+"w")
			holder = 3 - holder
		}
	}
}

// S9: a busy directory is not taken from, or for, a session that cannot share directories.
func TestS9DirectoryNeedsBothSessions(t *testing.T) {
	for _, shares := range []StreamID{1, 2} {
		w, d, _ := two(t, "")
		w.useTimeSlices(false, 1, 2)
		w.useTimeSlices(true, shares)
		w.busy(2, d)
		w.call(2, 1, &meta.ReadDir{Dir: d, Limit: 4})
		wantGrants(t, w.call(1, 1, wantWrite(d)), show64(d)+"r")
		w.nothing(2)
	}
}

// S9: one writer too many makes a file contended.
func TestS9TooManyWriters(t *testing.T) {
	w, _, f := two(t, "")
	last := StreamID(maxTimeSlices + 2)
	for st := StreamID(3); st <= last; st++ {
		w.open(st)
	}
	w.useTimeSlices(true, 1)
	wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
	for st := StreamID(2); st <= last; st++ {
		w.useTimeSlices(true, st)
		want := show64(f) + "w"
		if st == last {
			want = ""
		}
		wantGrants(t, w.takeOver(st, st-1, 1, f), want)
	}
}

// S9: writers count as soon as they wait, and for as long as they write synchronously.
func TestS9CrowdOfWriters(t *testing.T) {
	w, _, f := two(t, "")
	last := StreamID(maxTimeSlices + 2)
	for st := StreamID(3); st <= last; st++ {
		w.open(st)
	}
	w.useTimeSlices(true, 1)
	wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
	w.hold = holdReads
	for st := StreamID(2); st <= last; st++ {
		w.useTimeSlices(true, st)
		w.op(st, 1, wantWrite(f))
	}
	w.release()
	w.frame(1, &meta.Ack{Recall: w.wantRecall(1, show64(f)+" release").ID})
	wantGrants(t, take[*meta.Reply](w, 2), "")

	d := w.s.sessions.byID[w.ids[1]].drive
	for _, writers := range []StreamID{maxTimeSlices + 1, maxTimeSlices + 1, maxTimeSlices} {
		w.later(w.s.contentionWindow() * 3 / 4)
		if !d.contention.isContended(f) {
			t.Fatal("the write lease is available while the crowd writes")
		}
		for st := range writers {
			d.contention.recordChange(f, false, w.s.sessions.byID[w.ids[st+1]])
		}
	}
	w.later(w.s.contentionWindow() / 2)
	if d.contention.isContended(f) {
		t.Fatal("the write lease is withheld after the crowd has gone")
	}
}

// S9: a reader that needs content while the other readers finish joins them, but only once.
func TestS9LateReaderJoins(t *testing.T) {
	w, _, f := two(t, "")
	w.open(3)
	w.useTimeSlices(true, 1, 2, 3)
	read := &meta.ReadMap{Ino: f, Len: 10}
	wantGrants(t, w.call(2, 1, read), show64(f)+"r")
	w.op(1, 1, wantWrite(f))
	recall := w.wantRecall(2, show64(f)+" release")
	wantGrants(t, w.call(3, 1, &meta.GetAttr{Ino: f}), "")
	wantGrants(t, w.call(3, 2, read), show64(f)+"r")
	w.frame(2, &meta.Ack{Recall: recall.ID})
	recall = w.wantRecall(3, show64(f)+" release")
	w.nothing(1)
	wantGrants(t, w.call(2, 2, read), "")
	w.frame(3, &meta.Ack{Recall: recall.ID})
	wantGrants(t, take[*meta.Reply](w, 1), show64(f)+"w")
}

// S9: a writer that asks again right after a Downgrade does not get ahead of the reader.
func TestS9ReaderGetsATimeSlice(t *testing.T) {
	w, _, f := two(t, "")
	w.useTimeSlices(true, 1, 2)
	wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
	w.op(2, 1, &meta.ReadMap{Ino: f, Len: 10})
	recall := w.wantRecall(1, show64(f)+" downgrade")
	w.hold = holdReads
	w.frame(1, &meta.Ack{Recall: recall.ID})
	w.op(1, 2, wantWrite(f))
	w.release()
	wantGrants(t, take[*meta.Reply](w, 2), show64(f)+"r")
	recall = w.wantRecall(2, show64(f)+" release")
	w.frame(2, &meta.Ack{Recall: recall.ID})
	wantGrants(t, take[*meta.Reply](w, 1), show64(f)+"w")
}

// S9: nor of any of several readers, in whichever order their reads finish.
func TestS9AllReadersGetATimeSlice(t *testing.T) {
	w, _, f := two(t, "")
	w.open(3)
	w.useTimeSlices(true, 1, 2, 3)
	wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
	w.op(2, 1, &meta.ReadMap{Ino: f, Len: 10})
	recall := w.wantRecall(1, show64(f)+" downgrade")
	w.op(3, 1, &meta.GetAttr{Ino: f})
	w.hold = func(ef Effect) bool {
		read, ok := ef.(Read)
		return ok && read.Op.Kind() == meta.KindReadMap
	}
	w.frame(1, &meta.Ack{Recall: recall.ID})
	wantGrants(t, take[*meta.Reply](w, 3), show64(f)+"r")
	w.op(1, 2, wantWrite(f))
	w.release()
	wantGrants(t, take[*meta.Reply](w, 2), show64(f)+"r")
}

// S9: a writer does not wait for a read that is stuck at another session.
func TestS9WriterDoesNotWaitForThirdSession(t *testing.T) {
	w, d, f := two(t, "")
	w.open(3)
	w.useTimeSlices(true, 1, 2, 3)
	wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
	wantGrants(t, w.call(3, 1, wantWrite(d)), show64(d)+"w")
	w.op(2, 1, &meta.ReadDir{Dir: 1, Limit: 10, Plus: true})
	w.wantRecall(3, show64(d)+" downgrade") // never acknowledged
	recall := w.wantRecall(1, show64(f)+" downgrade")
	w.frame(1, &meta.Ack{Recall: recall.ID})
	wantGrants(t, w.call(1, 2, wantWrite(f)), show64(f)+"w")
}

// S9: two writers that take turns do not keep a reader from getting a lease.
func TestS9ReaderBesideTwoWriters(t *testing.T) {
	w, _, f := two(t, "")
	w.open(3)
	w.useTimeSlices(true, 1, 2, 3)
	wantGrants(t, w.call(1, 1, wantWrite(f)), show64(f)+"w")
	wantGrants(t, w.takeOver(2, 1, 1, f), show64(f)+"w")
	wantGrants(t, w.takeOver(1, 2, 2, f), show64(f)+"w")
	w.op(3, 1, &meta.ReadMap{Ino: f, Len: 10})
	recall := w.wantRecall(1, show64(f)+" downgrade")
	w.frame(1, &meta.Ack{Recall: recall.ID})
	wantGrants(t, take[*meta.Reply](w, 3), show64(f)+"r")
	wantGrants(t, w.call(2, 2, wantWrite(f)), "")

	// The writes are synchronous now. A reader without a lease waits for its turn among them.
	w.open(4)
	w.useTimeSlices(true, 4)
	w.op(1, 3, &meta.SetAttr{Ino: f, Set: meta.SetSize})
	w.op(4, 1, &meta.Acquire{Wants: []meta.Grant{{Ino: f, Kind: meta.LeaseRead}}})
	w.nothing(4)
	w.frame(3, &meta.Ack{Recall: w.wantRecall(3, show64(f)+" release").ID})
	wantGrants(t, take[*meta.Reply](w, 4), show64(f)+"r")
}

// S9: the readers of a crowded directory give up their leases at its next change, so that
// later changes need no recall. It is leased again soon.
func TestS9CrowdedDirectory(t *testing.T) {
	w, d, _ := two(t, "")
	w.useTimeSlices(true, 1, 2)
	wantGrants(t, w.call(2, 1, &meta.GetAttr{Ino: d}), show64(d)+"r")
	contention := &w.s.sessions.byID[w.ids[1]].drive.contention
	for id := range meta.SessionID(maxTimeSlices + 1) {
		writer := &session{}
		writer.ID = id
		contention.recordWriter(d, true, writer)
	}
	w.op(1, 1, mkdirIn(d, "a"))
	recall := w.wantRecall(2, show64(d)+" release")
	w.frame(2, &meta.Ack{Recall: recall.ID})
	made(t, take[*meta.Reply](w, 1))
	wantGrants(t, w.call(2, 2, &meta.Lookup{Parent: d, Name: "none"}), "")
	made(t, w.call(1, 2, mkdirIn(d, "b")))
	w.nothing(2)
	w.later(w.s.contentionWindow() + 1)
	wantGrants(t, w.call(2, 3, &meta.Lookup{Parent: d, Name: "none"}), show64(d)+"r")
}

// S9: a crowd that arrives during the first writer's recall does not wait for its time slice.
// The directory is then not leased by any request, and an Acquire does not wait for its changes.
func TestS9CrowdArrivesDuringRecall(t *testing.T) {
	w, d, _ := two(t, "")
	last := StreamID(maxTimeSlices + 2)
	for st := StreamID(3); st <= last; st++ {
		w.open(st)
	}
	w.useTimeSlices(true, 1)
	wantGrants(t, w.call(1, 1, wantWrite(d)), show64(d)+"w")
	for st := StreamID(2); st <= last; st++ {
		w.useTimeSlices(true, st)
		w.op(st, 1, wantWrite(d))
	}
	w.frame(1, &meta.Ack{Recall: w.wantRecall(1, show64(d)+" release").ID})
	for st := StreamID(2); st <= last; st++ {
		wantGrants(t, take[*meta.Reply](w, st), "")
	}
	wantGrants(t, w.call(2, 2, &meta.GetAttr{Ino: d}), "")
	w.hold = holdPropose
	w.op(3, 2, mkdirIn(d, "new"))
	wantGrants(t, w.call(2, 3, wantWrite(d)), "")
}

package core

import (
	"fmt"
	"maps"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func (w *world) submit(op state.Internal) {
	w.step(Submit{Token: 1, Op: op})
	w.run()
}

func (w *world) snapshots() []state.Snapshot {
	list, err := state.Snapshots(w.db.View(), 1)
	if err != nil {
		w.t.Fatal(err)
	}
	return list
}

// A snapshot waits for the writers' logs, also for files that those create. Other writers go on.
func TestS8SnapshotWaitsForBufferedChanges(t *testing.T) {
	w, d, f := two(t, "")
	group, err := state.FirstGroup(w.apply(&state.Entry{Items: []state.Item{{Internal: &state.AllocGroups{Session: w.ids[1], N: 1}}}})[0].Result)
	if err != nil {
		t.Fatal(err)
	}
	born := meta.Ino(group << meta.SlotBits)
	wantGrants(t, w.call(1, 1, wantWrite(d)), show64(d)+"w")
	w.submit(&state.CreateSnapshot{Drive: 1, Name: "s"})
	recalls := []*meta.Recall{w.wantRecall(1, show64(d)+" downgrade")}
	for i, op := range []meta.Op{
		&meta.Make{Ino: born, Parent: d, Name: "new", Mode: meta.ModeRegular, Excl: true},
		&meta.SetAttr{Ino: born, Set: meta.SetSize, Size: 7},
	} {
		recall, seq := recalls[i], uint64(i+1)
		wantGrants(t, w.call(2, meta.OpID(seq), &meta.SetAttr{Ino: f}), show64(f)+"r")
		if len(w.snapshots()) > 0 {
			t.Fatal("the snapshot did not wait")
		}
		w.frame(1, &meta.Log{First: seq, Records: []meta.LogRecord{{Now: 5, Op: op}}})
		if i == 0 { // without waiting for the commit
			recalls = append(recalls, w.wantRecall(1, show64(born)+" downgrade"))
		}
		take[*meta.LogAck](w, 1)
		w.frame(1, &meta.Ack{Recall: recall.ID, LogSeq: seq})
	}
	res, err := w.snapshots()[0].Space().Read(w.db.View(), &meta.GetAttr{Ino: born})
	if err != nil || res.(*meta.AttrResult).Attr.Size != 7 {
		t.Errorf("the snapshot has %+v, %v", res, err)
	}
	wantGrants(t, w.call(1, 2, wantWrite(born)), show64(born)+"w")
}

func TestS8SnapshotWaitsForReclaims(t *testing.T) {
	w, _, f := two(t, "")
	w.call(1, 1, wantWrite(f))
	w.step(LostLeadership{})
	w.lead()
	w.submit(&state.CreateSnapshot{Drive: 1, Name: "s"})
	w.resume(2, 4)
	w.resume(1, 3, meta.Grant{Ino: f, Kind: meta.LeaseWrite})
	w.wantRecall(3, show64(f)+" downgrade")
	if len(w.snapshots()) > 0 {
		t.Fatal("the snapshot did not wait")
	}
	for _, ef := range w.s.Step(w.now, LostLeadership{}) {
		if s, ok := ef.(Submitted); ok && failedWith(&s.Outcome, errs.NotLeader) {
			return
		}
	}
	t.Error("the caller was not told that the term has ended")
}

// A rollback recalls read leases too. Requests wait for its end, also under a new leader.
func TestS8RollbackClosesTheDrive(t *testing.T) {
	for _, failover := range []bool{false, true} {
		w, _, f := two(t, "")
		reader, writer := StreamID(1), StreamID(2)
		w.submit(&state.CreateSnapshot{Drive: 1, Name: "s"})
		w.call(reader, 1, &meta.GetAttr{Ino: f})
		w.submit(&state.BeginMerge{Drive: 1, ID: 7, From: meta.Version{Drive: 1, Snapshot: "s"}})
		recall := w.wantRecall(reader, show64(f)+" release")
		wantGrants(t, w.call(writer, 1, &meta.GetAttr{Ino: f}), "")
		w.frame(reader, &meta.Ack{Recall: recall.ID})
		if failover {
			w.step(LostLeadership{})
			w.lead()
			reader, writer = 3, 4
			w.resume(1, reader)
			w.resume(2, writer)
		}
		w.op(reader, 2, &meta.GetAttr{Ino: f})
		w.op(writer, 2, mk("later"))
		w.submit(&state.AdvanceMerge{Drive: 1, ID: 6})
		w.nothing(reader)
		w.nothing(writer)
		w.submit(&state.AdvanceMerge{Drive: 1, ID: 7})
		wantGrants(t, take[*meta.Reply](w, reader), show64(f)+"r")
		made(t, take[*meta.Reply](w, writer))
	}
}

func TestS8ReadThatOverlapsARollbackIsRepeated(t *testing.T) {
	w, _, f := two(t, "")
	w.submit(&state.CreateSnapshot{Drive: 1, Name: "s"})
	w.hold = holdReads
	w.op(1, 1, &meta.GetAttr{Ino: f})
	w.submit(&state.BeginMerge{Drive: 1, ID: 7, From: meta.Version{Drive: 1, Snapshot: "s"}})
	w.release()
	w.nothing(1)
	w.submit(&state.AdvanceMerge{Drive: 1, ID: 7})
	wantGrants(t, take[*meta.Reply](w, 1), show64(f)+"r")
}

func TestS8MergeRecallsOnlyWhatItChanges(t *testing.T) {
	w, d, f := two(t, "")
	changed := made(t, w.call(9, 3, mk("changed")))
	w.submit(&state.CreateSnapshot{Drive: 1, Name: "s"})
	for i, ino := range []meta.Ino{1, d, f, changed} {
		w.call(1, meta.OpID(i+1), &meta.GetAttr{Ino: ino})
	}
	only := &TouchSet{Names: []state.NameKey{{Dir: 1, Name: "a"}, {Dir: 1, Name: "b"}}, Dirs: []meta.Ino{1, d}, Inos: []meta.Ino{changed}}
	w.step(Submit{Token: 99, Op: &state.BeginMerge{Drive: 1, ID: 7, From: meta.Version{Drive: 1, Snapshot: "s"}}, Only: only})
	recall := take[*meta.Recall](w, 1)
	modes := map[meta.Ino]string{}
	for _, it := range recall.Items {
		modes[it.Ino] = fmt.Sprint(it.Mode, it.Names)
	}
	want := map[meta.Ino]string{
		1: fmt.Sprint(meta.RecallNames, []string{"a", "b"}), d: fmt.Sprint(meta.RecallAttr, []string{}), changed: fmt.Sprint(meta.RecallRelease, []string{}),
	}
	if !maps.Equal(modes, want) {
		t.Errorf("recalled %v, want %v", modes, want)
	}
	wantGrants(t, w.call(2, 1, &meta.Lookup{Parent: 1, Name: "a"}), "")
	w.frame(1, &meta.Ack{Recall: recall.ID})
	w.op(2, 2, &meta.GetAttr{Ino: f})
	w.nothing(2)
	w.submit(&state.AdvanceMerge{Drive: 1, ID: 7})
	take[*meta.Reply](w, 2)
	w.nothing(1)
	if !w.s.sessions.byID[w.ids[1]].hasLease(f) {
		t.Error("the lease on another file is gone")
	}
}

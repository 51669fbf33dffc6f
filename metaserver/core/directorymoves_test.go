package core

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A mount of /d arrives while the move of /d/sub to /sub is in the log of the drive's only mount.
func TestOpenOfASubtreeAwaitsMoves(t *testing.T) {
	for name, interrupt := range map[string]func(w *world, held []meta.Grant) StreamID{
		"drive lease": func(w *world, _ []meta.Grant) StreamID {
			w.opening(3, "/d")
			w.returnDrive(1)
			return 1
		},
		"new stream": func(w *world, held []meta.Grant) StreamID {
			w.resume(1, 2, held...)
			w.opening(3, "/d")
			return 2
		},
		"new leader": func(w *world, held []meta.Grant) StreamID {
			w.step(LostLeadership{})
			w.lead()
			w.opening(3, "/d")
			w.nothing(3)
			w.resume(1, 2, held...)
			return 2
		},
	} {
		t.Run(name, func(t *testing.T) {
			w, d, _ := sole(t, "")
			sub := made(t, w.call(1, 4, mkdirIn(d, "sub")))
			w.call(1, 5, wantWrite(1, d, sub))
			st := interrupt(w, claim(meta.LeaseWrite, 1, d, sub))
			recall := w.wantRecall(st, "1 attr")
			w.nothing(3)
			w.hold = holdPropose
			move := &meta.Rename{OldParent: d, OldName: "sub", NewParent: 1, NewName: "sub"}
			w.frame(st, &meta.Log{First: 1, Records: []meta.LogRecord{record(move)}})
			w.frame(st, &meta.Ack{Recall: recall.ID, LogSeq: 1})
			w.release()
			if root := take[*meta.Welcome](w, 3).Root; root.Size != 0 {
				t.Errorf("the session was opened before the move: %+v", root)
			}
		})
	}
}

func TestNoDriveLeaseWhileASubtreeIsOpened(t *testing.T) {
	w, d, _ := sole(t, "")
	w.opening(3, "/d")
	w.returnDrive(1)
	w.hold = holdPropose
	w.frame(1, &meta.Ack{Recall: w.wantRecall(1, "1 attr").ID})
	if grantsDrive(w.call(1, 4, wantWrite(d))) {
		t.Error("the drive lease was granted between the recalls and the Open")
	}
}

func TestUntrustedLogMovesDirectoriesOnlyIfNobodyIsAffected(t *testing.T) {
	for name, prepare := range map[string]func(*liarWorld){
		"":        func(*liarWorld) {},
		"subtree": func(w *liarWorld) { w.open(3, func(o *meta.Open) { o.Capability.Path = "/from" }) },
		"quota": func(w *liarWorld) {
			w.apply(&state.Entry{Term: 1, Items: []state.Item{{
				Internal: &state.SetDirQuota{SetQuota: state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 10}, Path: "/from"},
			}}})
		},
	} {
		w := withLiar(t, "", trusted)
		w.submit(&state.RaiseVersion{Version: meta.ClusterV5})
		w.step(VersionCommitted{meta.ClusterV5})
		from := made(t, w.ask(2, mkdirIn(1, "from")))
		moved := made(t, w.ask(2, mkdirIn(from, "d")))
		w.frame(2, &meta.Release{Leases: claim(meta.LeaseNone, 1)})
		prepare(w)
		w.ask(2, wantWrite(1, from, moved))
		w.log(2, &meta.Rename{OldParent: from, OldName: "d", NewParent: 1, NewName: "d"})
		if ack := take[*meta.LogAck](w.world, 2); ack.Refused != (name != "") {
			t.Errorf("%q: %+v", name, ack)
		}
	}
}

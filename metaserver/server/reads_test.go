package server

import (
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func testCoreReader(t *testing.T, w *world) {
	d, h := w.drive("read"), w.srv.replicas.get(1)
	se, r := w.open(d), &coreReader{replica: h.replica, guard: h.guard, orphans: orphanFinder{machine: h.machine}}
	file := se.file("f")
	dir := se.do(&meta.Make{Parent: meta.RootIno, Name: "d", Mode: meta.ModeDir | 0o755}).(*meta.EntryResult).Attr.Ino
	execute := func(subtree meta.Ino, op meta.Op) (meta.Result, error) {
		outcome := r.read(core.Read{Drive: d.ID, Subtree: subtree, Op: op})
		return outcome.Unpack()
	}
	if got := must(execute(0, &meta.Lookup{Parent: meta.RootIno, Name: "f"})).(*meta.EntryResult); got.Attr.Ino != file {
		t.Errorf("found %+v", got)
	}
	_, err := execute(0, &meta.Lookup{Parent: meta.RootIno, Name: "absent"})
	wantError(t, err, errs.NotExist, "")
	for _, op := range []meta.Op{&meta.GetAttr{Ino: file}, &meta.ListSorted{Dir: meta.RootIno}} {
		must(execute(0, op))
		_, err := execute(dir, op)
		wantError(t, err, errs.Access, "outside of the session's subtree")
	}
	for measured, want := range map[uint64]uint64{0: meta.MaxSize, 4096: 4096} {
		r.free.Store(measured)
		if got := must(execute(0, &meta.StatFS{})).(*meta.StatFSResult).FreeBytes; got != want {
			t.Errorf("%d bytes are free after measuring %d", got, measured)
		}
	}

	resume := core.ReadSession{Token: 7, Session: se.welcome.Session, Epoch: se.welcome.Epoch, Nonce: [16]byte{w.lastID}}
	if got := r.session(resume).(core.SessionRead); got.Err != nil || got.Token != 7 || len(got.Replies) != 2 {
		t.Errorf("a session with two unacknowledged replies: %+v", got)
	}
	resume.Nonce[1]++
	wantError(t, r.session(resume).(core.SessionRead).Err, errs.Expired, "")
	wantError(t, r.prove(core.Prove{Drive: 999}).(core.Proven).Err, errs.NotExist, "")
	if got := must(r.becameLeader(9)); got.Term != 9 || !slices.ContainsFunc(got.Sessions, func(s state.Session) bool { return s.ID == resume.Session }) {
		t.Errorf("a new leader starts from %+v", got)
	}
}

package server

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// back resumes a session on a new stream, with what it says it holds.
func (se *session) back(nonce byte, claims *meta.Reclaim) *frames {
	se.w.t.Helper()
	s, err := se.w.mc.OpenStream(se.w.ctx, testCluster, 1, "")
	if err != nil {
		se.w.t.Fatal(err)
	}
	se.w.t.Cleanup(s.Close)
	fs := &frames{session: &session{w: se.w, s: s, drive: se.drive, welcome: se.welcome}}
	fs.send(&meta.Resume{Session: se.welcome.Session, Epoch: se.welcome.Epoch, Nonce: [16]byte{nonce}})
	take[*meta.Welcome](fs)
	claims.Last = true
	fs.send(claims)
	return fs
}

// undisturbed fails if the lease holder has been asked for anything so far. It relies
// on the server sending frames in order.
func (fs *frames) undisturbed(what string) {
	fs.w.t.Helper()
	fs.send(&meta.Renew{})
	take[*meta.Renewed](fs)
	for _, f := range fs.got {
		fs.w.t.Errorf("%s: the holder gets %T %+v", what, f, f)
	}
	fs.got = nil
}

// reelect makes the group's leader forget all that only a leader knows.
func (w *world) reelect() {
	w.t.Helper()
	h := w.srv.replicas.get(1)
	_, term, err := h.group.Confirm(w.ctx)
	if err != nil {
		w.t.Fatal(err)
	}
	sessions, err := read(h.view, state.Sessions)
	if err != nil {
		w.t.Fatal(err)
	}
	h.mail.put(core.LostLeadership{})
	h.mail.put(core.BecameLeader{Term: term, Sessions: sessions})
}

// The session of a subtree comes back and lies: nobody waits for it, it learns
// nothing, and who has what it claims keeps it. Its own directory is its own.
func TestClaimsOutside(t *testing.T) {
	for _, newLeader := range []bool{false, true} {
		t.Run(fmt.Sprintf("new leader %v", newLeader), func(t *testing.T) {
			w := newWorld(t)
			d := w.drive("demo")
			in := w.openSubtree(d, "/alpha")
			own := in.welcome.Root.Ino
			nonce := w.lastID
			all := w.openLeased(d)
			all.op(1, &meta.Make{Parent: meta.RootIno, Name: "beta", Mode: meta.ModeDir | 0o755})
			beta := take[*meta.Reply](all).Outcome.Result.(*meta.EntryResult).Attr.Ino
			lie := &meta.Reclaim{
				Leases: []meta.Grant{{Ino: beta, Kind: meta.LeaseWrite}, {Ino: own, Kind: meta.LeaseRead}},
				Locks:  []meta.FileLock{{Ino: beta, Kind: meta.LockExcl, End: meta.LockEOF}},
			}
			truth := &meta.Reclaim{Leases: []meta.Grant{{Ino: beta, Kind: meta.LeaseWrite}}}
			if newLeader {
				w.reelect()
			}
			liar := in.back(nonce, lie)
			rec := take[*meta.Recall](liar) // in case it acts on its false claim
			if len(rec.Items) == 0 || rec.Items[0].Mode != meta.RecallRelease {
				t.Errorf("asked for %+v", rec.Items)
			}
			all = all.back(w.lastID, truth)
			create := func(id meta.OpID, parent meta.Ino, name string) {
				t.Helper()
				all.op(id, &meta.Make{Parent: parent, Name: name, Mode: meta.ModeRegular})
			}
			create(100, beta, "secret plan")
			if r := take[*meta.Reply](all); r.Outcome.Err != nil {
				t.Error(r.Outcome.Err)
			}
			all.op(101, &meta.SetLock{Lock: meta.FileLock{Ino: beta, Owner: 1, Kind: meta.LockExcl, End: meta.LockEOF}})
			if r := take[*meta.Reply](all); r.Outcome.Err != nil {
				t.Error(r.Outcome.Err)
			}
			liar.undisturbed("outside")
			// Of its own directory it hears by name.
			liar.send(&meta.Ack{Recall: rec.ID})
			liar.op(2, &meta.Lookup{Parent: own, Name: "none"})
			if r := take[*meta.Reply](liar); len(r.Grants) == 0 {
				t.Fatalf("no lease on its own directory: %+v", r)
			}
			create(102, own, "gift")
			if rec := take[*meta.Recall](liar); len(rec.Items) != 1 || rec.Items[0].Ino != own || len(rec.Items[0].Names) != 1 {
				t.Errorf("told of its own directory: %+v", rec.Items)
			}
		})
	}
}

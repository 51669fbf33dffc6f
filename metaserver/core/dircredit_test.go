package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// A tenant's credit is reserved in its own quota alone, and only its own full directory recalls it.
func TestFullDirectoryRecallsOnlyItsOwnCredit(t *testing.T) {
	w := newWorld(t, "")
	mounts := []string{1: "/a", 2: "/a", 3: "/b"}
	for st := StreamID(1); st <= 3; st++ {
		w.openSubtree(st, mounts[st])
	}
	returns := func(streams ...StreamID) {
		t.Helper()
		for _, st := range streams {
			w.returnCredit(st)
		}
		for st := StreamID(1); st <= 3; st++ {
			w.nothing(st)
		}
	}
	credited := func(st StreamID, want uint64) {
		t.Helper()
		w.frame(st, &meta.Credit{Bytes: 256 << 20})
		if c := take[*meta.Credited](w, st); c.Unlimited || c.Bytes != want {
			t.Fatalf("%+v, want %d bytes", c, want)
		}
	}
	w.submit(limitDir("/a"))
	returns(1, 2, 3) // their credit was unlimited
	w.submit(limitDir("/b"))
	returns(3)
	credited(1, 50<<20)
	credited(2, 25<<20)
	credited(3, 50<<20)

	w.step(Submit{Token: 2, Op: &state.RaiseVersion{Version: meta.ClusterV3}})
	w.run()
	file := made(t, w.call(1, 1, fileIn(w.s.streams.byID[1].session.Root, "f")))
	all := &meta.Fallocate{Ino: file, Len: 100 << 20}
	if r := w.call(1, 2, all); !failedWith(&r.Outcome, errs.Again) {
		t.Fatalf("%+v", r.Outcome)
	}
	returns(1, 2)
	credited(2, 0)
	credited(3, 50<<20)
	if r := w.call(1, 3, all); r.Outcome.Err != nil {
		t.Fatal(r.Outcome.Err)
	}
}

func limitDir(path string) *state.SetDirQuota {
	return &state.SetDirQuota{SetQuota: state.SetQuota{Drive: 1, SetBytes: true, MaxBytes: 100 << 20}, Path: path}
}

func (w *world) openSubtree(st StreamID, path string) (root meta.Ino) {
	w.open(st, func(o *meta.Open) { o.Capability.Path, o.CreatePath = path, true })
	return w.s.streams.byID[st].session.Root
}

func (w *world) returnCredit(st StreamID) {
	w.t.Helper()
	if c := take[*meta.Credited](w, st); !c.Return {
		w.t.Fatalf("%+v", c)
	}
	w.frame(st, &meta.Credit{})
}

// With a write lease, the mount could spend credit from before the quota.
func TestNoWriteLeaseUntilADirQuotaIsApplied(t *testing.T) {
	w := newWorld(t, "")
	a := w.openSubtree(1, "/a")
	count := &state.CompleteDirQuota{Drive: 1, Count: tree.QuotaCount{Dir: a, Held: meta.Room{Files: 1}}}
	for i, op := range []state.Internal{limitDir("/a"), count} {
		w.hold = holdPropose
		w.submit(op)
		wantGrants(t, w.call(1, meta.OpID(1+i), wantWrite(a)), show64(a)+"r")
		w.release()
		w.returnCredit(1)
	}
	wantGrants(t, w.call(1, 3, wantWrite(a)), show64(a)+"w")
}

func TestQuotaThatMovesIntoASubtreeRecallsItsCredit(t *testing.T) {
	for _, limited := range []string{"/a", "/a/sub"} {
		w := newWorld(t, "")
		w.openSubtree(1, "/a/sub")
		w.submit(limitDir(limited))
		b := w.openSubtree(2, "/b")
		w.frame(2, &meta.Credit{Bytes: 256 << 20})
		take[*meta.Credited](w, 2)
		w.open(3)
		w.call(3, 1, mkdirIn(meta.RootIno, "plain"))
		w.call(3, 2, &meta.Rename{OldParent: meta.RootIno, OldName: "plain", NewParent: b, NewName: "plain"})
		w.nothing(2)
		w.call(3, 3, &meta.Rename{OldParent: meta.RootIno, OldName: "a", NewParent: b, NewName: "a"})
		w.returnCredit(2)
	}
}

package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A tenant's credit is reserved in its own quota alone, and only its own full directory recalls it.
func TestFullDirectoryRecallsOnlyItsOwnCredit(t *testing.T) {
	w := newWorld(t, "")
	mounts := []string{1: "/a", 2: "/a", 3: "/b"}
	for st := StreamID(1); st <= 3; st++ {
		w.open(st, func(o *meta.Open) { o.Capability.Path, o.CreatePath = mounts[st], true })
	}
	returns := func(streams ...StreamID) {
		t.Helper()
		for _, st := range streams {
			if c := take[*meta.Credited](w, st); !c.Return {
				t.Fatalf("%+v", c)
			}
			w.frame(st, &meta.Credit{})
		}
		for st := StreamID(1); st <= 3; st++ {
			w.nothing(st)
		}
	}
	limit := func(dir string) {
		w.step(Submit{Token: 1, Op: &state.SetDirQuota{SetQuota: state.SetQuota{Drive: 1, SetBytes: true, MaxBytes: 100 << 20}, Path: dir}})
		w.run()
	}
	credited := func(st StreamID, want uint64) {
		t.Helper()
		w.frame(st, &meta.Credit{Bytes: 256 << 20})
		if c := take[*meta.Credited](w, st); c.Unlimited || c.Bytes != want {
			t.Fatalf("%+v, want %d bytes", c, want)
		}
	}
	limit("/a")
	returns(1, 2, 3) // their credit was unlimited
	limit("/b")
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

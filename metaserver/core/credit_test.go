package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Setting a quota recalls unlimited credit.
func TestQuotaEndsUnlimitedCredit(t *testing.T) {
	w, _, _ := two(t, "")
	groupOf(w, 1)
	w.step(Submit{Token: 1, Op: &state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 5}})
	w.run()
	if c := take[*meta.Credited](w, 1); c.Unlimited {
		t.Fatalf("%+v", c)
	}
	w.frame(1, &meta.Credit{Groups: 2, Bytes: 10, Files: 10})
	if c := take[*meta.Credited](w, 1); c.Unlimited || c.Groups != 2 || c.Files != 0 {
		t.Fatalf("%+v", c)
	}
}

// Under a quota a session gets credit in advance, which is recalled when another needs it.
func TestCreditInAdvance(t *testing.T) {
	w, _, f := two(t, "")
	w.step(Submit{Token: 1, Op: &state.SetQuota{Drive: 1, SetFiles: true, MaxFiles: 1003, SetBytes: true, MaxBytes: 100 << 20}})
	w.run()
	grow := func(n int) *meta.Write {
		return &meta.Write{Ino: f, Append: true, Extents: []meta.Extent{{Len: uint32(n), Kind: meta.ExtentInline, Inline: make([]byte, n)}}}
	}
	// Both had unlimited credit, so the drive may not grow until they have reported
	// theirs.
	wantReturn := func(st StreamID) {
		t.Helper()
		if c := take[*meta.Credited](w, st); !c.Return {
			t.Fatalf("%+v", c)
		}
	}
	wantReturn(1)
	wantReturn(2)
	w.frame(1, &meta.Credit{Held: meta.Room{Files: 4}})
	if r := w.call(1, 1, grow(1)); r.Outcome.Err == nil || r.Outcome.Err.Kind != errs.Again {
		t.Fatalf("%+v", r.Outcome)
	}
	wantReturn(1)
	wantReturn(2)
	w.frame(1, &meta.Credit{})
	w.frame(2, &meta.Credit{})
	if r := w.call(1, 2, grow(1)); r.Outcome.Err != nil {
		t.Fatal(r.Outcome.Err)
	}
	ask := &meta.Credit{Bytes: 256 << 20, Files: 8192}
	credited := func(st StreamID, bytes, files uint64) {
		t.Helper()
		w.frame(st, ask)
		if c := take[*meta.Credited](w, st); c.Unlimited || c.Bytes != bytes || c.Files != files {
			t.Fatalf("%+v, want %d bytes, %d files", c, bytes, files)
		}
	}
	credited(1, 0, 0) // just now there was not enough
	w.later(w.s.responseGrace())
	w.renew(1, 2)
	credited(1, (100<<20-1)/2, 500)
	credited(2, 25<<20, 250)
	// Credit stays reserved until it is returned.
	w.frame(2, &meta.Credit{Held: meta.Room{Bytes: 1 << 20, Files: 1}})
	if got, want := w.s.sessions.drives[1].credit.total, (meta.Room{Bytes: (100<<20-1)/2 + 1<<20, Files: 501}); got != want {
		t.Fatalf("%+v is promised, want %+v", got, want)
	}
	w.step(StreamClosed{2})
	w.resume(2, 12)
	w.frame(1, &meta.Close{})
	if got := w.s.sessions.drives[1].credit; got.total != (meta.Room{}) || got.unknown != 0 {
		t.Fatalf("%+v is reserved for no session", got)
	}
}

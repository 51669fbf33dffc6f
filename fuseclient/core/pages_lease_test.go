package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// A page cache read whose reply no lease covers requests a lease and is
// repeated, a bounded number of times. A direct read is not.
func TestPagesWantALease(t *testing.T) {
	for _, mode := range []meta.MountMode{meta.ReadWrite, meta.ReadOnly} {
		t.Run(mode.String(), func(t *testing.T) {
			testPagesWantALease(t, func(c *Config) { c.Open.Capability.Mode = mode })
		})
	}
}

func testPagesWantALease(t *testing.T, configure func(*Config)) {
	h := withCredit(t, configure)
	m := mapOf(regular(10, 100, 3), pattern(0, 100))
	read := meta.Grant{Ino: 10, Kind: meta.LeaseRead}
	next := func(k meta.OpKind, res meta.Result, grants ...meta.Grant) {
		t.Helper()
		o := h.op()
		if o.Op.Kind() != k {
			t.Fatalf("sent %T", o.Op)
		}
		h.frame(&meta.Reply{ID: o.ID, Outcome: succeed(res), Grants: grants})
	}
	acquired := &meta.AcquireResult{Attrs: []meta.Attr{m.Attr}}
	id := h.request(ReadFile{Ino: 10, Len: 10000})
	next(meta.KindReadMap, m)
	next(meta.KindAcquire, acquired, read)
	next(meta.KindReadMap, m, read)
	if p := h.wantResult(id).(*FilePlan); !p.Keep {
		t.Fatal("not kept under the lease that was asked for")
	}
	h = withCredit(t, configure)
	id = h.request(ReadFile{Ino: 10, Len: 10000})
	next(meta.KindReadMap, m)
	for range maxLeaseTries {
		next(meta.KindAcquire, acquired)
		next(meta.KindReadMap, m)
	}
	if p := h.wantResult(id).(*FilePlan); p.Keep {
		t.Fatal("kept without a lease")
	}
	id = h.request(ReadFile{Ino: 10, Len: 10000, Direct: true})
	next(meta.KindReadMap, m)
	if p := h.wantResult(id).(*FilePlan); p.Keep {
		t.Fatal("kept without a lease")
	}
}

// Pages that are read during a recall are invalidated again before its Ack.
func TestPagesReadDuringRecallAreInvalidated(t *testing.T) {
	h := withCredit(t)
	content := mapOf(regular(sharedFile, 100, 3), pattern(0, 100))
	h.readVia(sharedFile, content, readGrants(sharedFile)...)
	h.recallFile(1)
	first := one(h, take[Invalidate](h), "invalidations")
	h.wantResult(h.request(ReadFile{Ino: sharedFile, Len: 4096}))
	h.step(Invalidated{Token: first.Token})
	second := one(h, take[Invalidate](h), "invalidations")
	if want := (Inval{Ino: sharedFile, Len: 4096}); len(second.Items) != 1 || second.Items[0] != want {
		t.Fatalf("invalidates %+v, want %+v", second.Items, want)
	}
	if acks := frames[*meta.Ack](h); len(acks) > 0 {
		t.Fatal("the Ack precedes the invalidation")
	}
	// The next fault waits, so that it does not delay the Ack again.
	h.request(ReadFile{Ino: sharedFile, Len: 4096})
	h.step(Invalidated{Token: second.Token})
	h.wantAck()
	h.advance(sliceIdle)
	if op := h.op().Op; op.Kind() != meta.KindReadMap {
		t.Errorf("sent %+v, want a ReadMap", op)
	}
}

func TestReleaseWaitsForDowngrade(t *testing.T) {
	h := withCredit(t)
	h.step(OpenFile{Ino: sharedFile})
	h.readVia(sharedFile, mapOf(regular(sharedFile, 100, 3), pattern(0, 100)), meta.Grant{Ino: sharedFile, Kind: meta.LeaseWrite})
	h.frame(&meta.Recall{ID: 1, Items: []meta.RecallItem{{Ino: sharedFile, Mode: meta.RecallDowngrade}}})
	downgrade := one(h, take[Invalidate](h), "invalidations")
	h.recallFile(2)
	h.step(Invalidated{Token: one(h, take[Invalidate](h), "invalidations").Token})
	if acks := frames[*meta.Ack](h); len(acks) > 0 {
		t.Fatal("the lease ends while the downgrade invalidates pages")
	}
	h.step(Invalidated{Token: downgrade.Token})
	if acks := frames[*meta.Ack](h); len(acks) != 2 {
		t.Errorf("acknowledged %+v, want both recalls", acks)
	}
}

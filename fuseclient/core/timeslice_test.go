package core

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const sharedDir = meta.Ino(1)

// sharing returns a client that has lost the write lease on sharedDir once, and has just
// got it back.
func sharing(t *testing.T, version meta.ClusterVersion) *harness {
	h := withLeases(t)
	h.step(ClusterVersion{version})
	h.ownDir(sharedDir)
	h.recallDir(1, meta.RecallRelease)
	h.wantAck()
	h.ownDir(sharedDir)
	h.out = nil
	return h
}

func (h *harness) recallDir(id uint64, mode meta.RecallMode) {
	h.frame(&meta.Recall{ID: id, Items: []meta.RecallItem{{Ino: sharedDir, Mode: mode}}})
}

// wantAck expects that a recall has started, completes it, and returns the operations that
// were sent with the Ack.
func (h *harness) wantAck() (ops []*meta.OpFrame) {
	h.t.Helper()
	for _, inval := range take[Invalidate](h) {
		h.step(Invalidated{Token: inval.Token})
	}
	acks := 0
	for _, f := range frames[meta.Frame](h) {
		switch f := f.(type) {
		case *meta.Ack:
			acks++
		case *meta.OpFrame:
			ops = append(ops, f)
		}
	}
	if acks != 1 {
		h.t.Fatalf("%d Acks, want one", acks)
	}
	return ops
}

func (h *harness) wantNoRecallStarted() {
	h.t.Helper()
	if invals := take[Invalidate](h); len(invals) > 0 {
		h.t.Fatalf("the recall has started: %+v", invals)
	}
}

func createIn(dir meta.Ino, name string) *meta.Make {
	return &meta.Make{Parent: dir, Name: name, Mode: meta.ModeRegular | 0o644, Excl: true}
}

func TestTimeSlicesAreAnnounced(t *testing.T) {
	for _, c := range []struct {
		name    string
		version meta.ClusterVersion
		change  func(*Config)
		want    string
	}{
		{"version 3", meta.ClusterV3, func(*Config) {}, "[{true}]"},
		{"version 2", meta.ClusterV2, func(*Config) {}, "[]"},
		{"no epochs", meta.ClusterV3, func(c *Config) { c.IncEpoch = false }, "[{false}]"},
		{"strict", meta.ClusterV3, func(c *Config) { c.Strict = true }, "[]"},
	} {
		h := withLeases(t, c.change)
		h.step(ClusterVersion{c.version})
		h.advance(1)
		var got []meta.TimeSlices
		for _, f := range frames[*meta.TimeSlices](h) {
			got = append(got, *f)
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: sent %v, want %s", c.name, got, c.want)
		}
	}
}

// C10: a busy holder keeps working locally, but only until its time slice ends.
func TestBusyHolderPostponesRecall(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	end := h.now + writeSlice
	h.recallDir(2, meta.RecallRelease)
	for h.now < end {
		h.wantNoRecallStarted()
		h.wantResult(h.request(createIn(sharedDir, fmt.Sprint(h.now))))
		h.advance(sliceIdle / 2)
	}
	// A change that arrives during the recall asks for the lease again after the Ack.
	h.request(createIn(sharedDir, "late"))
	if op := one(h, h.wantAck(), "operations"); op.Op.Kind() != meta.KindAcquire {
		t.Fatalf("sent %+v, want an Acquire", op.Op)
	}
}

func TestIdleHolderEndsItsTimeSlice(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	h.recallDir(2, meta.RecallRelease)
	h.advance(sliceIdle - 1)
	h.wantNoRecallStarted()
	h.advance(1)
	h.wantAck()
}

func TestRecallsThatStartAtOnce(t *testing.T) {
	for version, mode := range map[meta.ClusterVersion]meta.RecallMode{
		meta.ClusterV2: meta.RecallRelease,
		meta.ClusterV3: meta.RecallAttr,
	} {
		h := sharing(t, version)
		h.recallDir(2, mode)
		h.wantAck()
	}
}

// Mounts that strictly take turns stop waiting for each other.
func TestUnusedTimeSlicesAreSkipped(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	for i := range uint64(maxUnusedSlices) {
		h.recallDir(2+i, meta.RecallRelease)
		h.wantNoRecallStarted()
		h.advance(sliceIdle)
		h.wantAck()
		h.ownDir(sharedDir)
	}
	h.recallDir(9, meta.RecallRelease)
	h.wantAck()
}

// A postponed recall belongs to its stream. The leader repeats it with another id.
func TestPostponedRecallEndsWithItsStream(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	h.recallDir(2, meta.RecallRelease)
	h.streamDown()
	h.advance(writeSlice)
	h.wantNoRecallStarted()
}

// A reply without grants is cached only if the directory's write lease was held throughout.
func TestRepliesUnderOwnWriteLease(t *testing.T) {
	for _, lost := range []bool{false, true} {
		h := withLeases(t)
		h.hold(meta.LeaseWrite, dirAttr(sharedDir))
		id := h.request(&meta.Lookup{Parent: sharedDir, Name: "x"})
		lookup := h.op()
		if lost {
			h.recallDir(1, meta.RecallRelease)
			h.wantAck()
			h.hold(meta.LeaseWrite, dirAttr(sharedDir))
		}
		h.replyErr(lookup.ID, errs.NotExist)
		h.wantErr(id, errs.NotExist)
		h.request(&meta.Lookup{Parent: sharedDir, Name: "x"})
		if cached := len(sentOps(h)) == 0; cached == lost {
			t.Errorf("lease lost meanwhile: %v, reply cached: %v", lost, cached)
		}
	}
}

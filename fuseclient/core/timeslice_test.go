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
	end := h.now + dirSlice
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
	h.wantResult(h.request(&meta.GetAttr{Ino: sharedDir}))
	h.advance(sliceIdle - 1)
	h.wantNoRecallStarted()
	h.advance(1)
	h.wantAck()
}

func TestUnlockEndsTheTimeSlice(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	h.recallDir(2, meta.RecallRelease)
	h.wantNoRecallStarted()
	h.c.locks.set(meta.FileLock{Ino: sharedDir, Owner: 1, Flock: true, Kind: meta.LockExcl, End: meta.LockEOF}, false)
	h.request(&meta.SetLock{Lock: meta.FileLock{Ino: sharedDir, Owner: 1, Flock: true, Kind: meta.Unlocked}})
	h.advance(1)
	if len(take[Invalidate](h)) == 0 {
		t.Error("the recall is still postponed")
	}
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
	h.advance(dirSlice)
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

// The servers apply most of a time slice's log before it ends.
func TestLogIsSentDuringTimeSlice(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	start := h.now
	h.wantResult(h.request(createIn(sharedDir, "first")))
	h.recallDir(2, meta.RecallRelease)
	for h.now-start < sliceLogDelay {
		if records := h.records(); len(records) > 0 {
			t.Fatalf("sent %d records after %d ns", len(records), h.now-start)
		}
		h.advance(sliceIdle / 2)
		h.wantResult(h.request(&meta.GetAttr{Ino: sharedDir}))
	}
	h.wantNoRecallStarted()
	h.record()
}

// A slow reply does not use up the time slice before the first change.
func TestTimeSliceOutlastsSlowListing(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	h.recallDir(2, meta.RecallRelease)
	h.advance(sliceIdle)
	h.wantAck()
	h.hold(meta.LeaseWrite, dirAttr(sharedDir))
	id := h.request(createIn(sharedDir, "first"))
	listing := h.op()
	h.recallDir(3, meta.RecallRelease)
	h.advance(dirSlice + sliceIdle)
	h.reply(listing.ID, &meta.DirResult{EOF: true})
	h.wantResult(id)
	for end := h.now + dirSlice; h.now < end; h.advance(sliceIdle / 2) {
		h.wantNoRecallStarted()
		h.wantResult(h.request(createIn(sharedDir, fmt.Sprint(h.now))))
	}
	h.wantAck()
}

const sharedFile = meta.Ino(7)

// following returns a client that has lost the read lease on sharedFile once.
func following(t *testing.T) (*harness, *meta.MapResult) {
	h := withLeases(t)
	h.step(ClusterVersion{meta.ClusterV3})
	content := mapOf(regular(sharedFile, 100, 3), pattern(0, 100))
	h.hold(meta.LeaseRead, content.Attr)
	h.recallFile(1)
	h.wantAck()
	return h, content
}

func (h *harness) recallFile(id uint64) {
	h.frame(&meta.Recall{ID: id, Items: []meta.RecallItem{{Ino: sharedFile, Mode: meta.RecallRelease}}})
}

// wantSliceEnd expects that the postponed recall starts after exactly d.
func (h *harness) wantSliceEnd(d Time) {
	h.t.Helper()
	h.advance(d - 1)
	h.wantNoRecallStarted()
	h.advance(1)
	h.wantAck()
}

// A reader keeps its lease until its caller has the data, within a limit.
func TestReaderFinishesItsCall(t *testing.T) {
	for _, finishes := range []bool{true, false} {
		h, content := following(t)
		h.hold(meta.LeaseRead, content.Attr)
		h.recallFile(2)
		h.request(ReadFile{Ino: sharedFile, Len: 100})
		h.reply(h.op().ID, content)
		if a := one(h, take[Answer](h), "answers"); !a.ReportRead || !a.Result.(*FilePlan).Keep {
			t.Fatalf("answered %+v, want a read under the lease whose end is reported", a)
		}
		h.advance(maxHold / 2)
		if finishes {
			h.step(ReadFinished{sharedFile})
			h.wantSliceEnd(sliceIdle)
		} else {
			h.wantSliceEnd(maxHold / 2)
		}
	}
}

// A read that began without the lease keeps it too, until its map arrives.
func TestReaderKeepsLeaseForEarlierRead(t *testing.T) {
	h, content := following(t)
	h.advance(1)
	id := h.request(ReadFile{Ino: sharedFile, Len: 100})
	h.reply(h.op().ID, content)
	h.replyWithGrants(h.op().ID, &meta.AcquireResult{Attrs: []meta.Attr{content.Attr}}, readGrants(sharedFile))
	readMap := h.op()
	h.recallFile(2)
	h.advance(maxHold / 2)
	h.wantNoRecallStarted()
	h.reply(readMap.ID, content)
	if !h.wantResult(id).(*FilePlan).Keep {
		t.Error("the read has no lease")
	}
}

// A reader that has had the time for one system call does not keep the writer waiting.
func TestBusyReaderGetsShortTimeSlice(t *testing.T) {
	h, content := following(t)
	h.hold(meta.LeaseRead, content.Attr)
	h.recallFile(2)
	for range requestsPerCall {
		h.wantNoRecallStarted()
		h.wantResult(h.request(&meta.GetAttr{Ino: sharedFile}))
		h.advance(readSlice / requestsPerCall)
	}
	h.wantAck()
}

// A reader does not keep a file while it waits for a directory, whose holder may need that file.
func TestReaderWithoutLeaseEndsItsTimeSlices(t *testing.T) {
	h, content := following(t)
	h.hold(meta.LeaseRead, dirAttr(sharedDir))
	h.recallDir(2, meta.RecallRelease)
	h.wantSliceEnd(sliceIdle) // although it is the first recall
	h.hold(meta.LeaseRead, content.Attr)
	h.request(&meta.GetAttr{Ino: sharedDir})
	h.recallFile(3)
	h.wantSliceEnd(sliceIdle)
}

// A read that gets no lease on a shared file tries again after a pause.
func TestReadPausesWithoutLease(t *testing.T) {
	h, content := following(t)
	id := h.request(ReadFile{Ino: sharedFile, Len: 100})
	h.reply(h.op().ID, content)
	h.reply(h.op().ID, &meta.AcquireResult{Attrs: []meta.Attr{content.Attr}})
	h.advance(sliceIdle - 1)
	if ops := sentOps(h); len(ops) > 0 {
		t.Fatalf("sent %+v during the pause", ops[0].Op)
	}
	h.advance(1)
	h.replyWithGrants(h.op().ID, content, readGrants(sharedFile))
	if !h.wantResult(id).(*FilePlan).Keep {
		t.Error("the read has no lease")
	}
}

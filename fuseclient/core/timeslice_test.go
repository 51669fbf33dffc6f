package core

import (
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	sharedDir  = meta.Ino(1)
	firstSlice = dirSlice/2 + dirSlice/8
)

// sharing returns a client that has lost the write lease on sharedDir once, and has just
// got it back, for a time slice of firstSlice.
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
	end := h.now + firstSlice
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

// A writer that was busy in its last time slice does not lose the next one by waking up late.
func TestBusyWriterMayWakeUpLate(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	for range 5 * requestsPerCall {
		h.wantResult(h.request(&meta.SetAttr{Ino: sharedDir}))
	}
	h.recallDir(2, meta.RecallRelease)
	h.wantSliceEnd(sliceIdle)
	id := h.request(&meta.GetAttr{Ino: sharedDir})
	h.replyWithGrants(h.op().ID, &meta.AcquireResult{Attrs: []meta.Attr{dirAttr(sharedDir)}},
		[]meta.Grant{{Ino: sharedDir, Kind: meta.LeaseWrite}})
	h.wantResult(id)
	h.recallDir(3, meta.RecallRelease)
	h.wantSliceEnd(minWriteSlice)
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
		h.advance(resumeIdle)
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

// A mount that has waited long for its turn takes a shorter one.
func TestTimeSliceShrinksAfterLongWait(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	h.recallDir(2, meta.RecallRelease)
	h.advance(resumeIdle)
	h.wantAck()
	id := h.request(&meta.SetAttr{Ino: sharedDir})
	acquire := h.op()
	h.advance(2 * maxRound)
	h.replyWithGrants(acquire.ID, &meta.AcquireResult{Attrs: []meta.Attr{dirAttr(sharedDir)}},
		[]meta.Grant{{Ino: sharedDir, Kind: meta.LeaseWrite}})
	h.wantResult(id)
	end := h.now + minWriteSlice
	h.recallDir(3, meta.RecallRelease)
	for h.now < end {
		h.wantNoRecallStarted()
		h.wantResult(h.request(&meta.GetAttr{Ino: sharedDir}))
		h.advance(sliceIdle / 2)
	}
	h.wantAck()
}

// Writers that start with unequal time slices end up with equal ones, however slowly the lease moves.
func TestTimeSlicesConverge(t *testing.T) {
	for handOver := Time(1e6); handOver < 30e6; handOver += 1e6 {
		writers := []*sharedInode{newSharedInode(0, false), newSharedInode(0, false)}
		writers[0].writeSlice, writers[1].writeSlice = fileSlice, minWriteSlice
		var now Time
		var held [2]Time
		for turn := range 200 {
			w := writers[turn%2]
			w.startSlice(now+handOver, meta.LeaseWrite)
			now, w.usedAt = w.writeSliceEnd, w.writeSliceEnd
			held[turn%2] += w.writeSlice
		}
		if 2*max(held[0], held[1]) > 3*min(held[0], held[1]) {
			t.Errorf("with hand-overs of %d ms, the writers had %d and %d ms", handOver/1e6, held[0]/1e6, held[1]/1e6)
		}
	}
}

// A slow reply does not use up the time slice before the first change.
func TestTimeSliceOutlastsSlowListing(t *testing.T) {
	h := sharing(t, meta.ClusterV3)
	h.recallDir(2, meta.RecallRelease)
	h.advance(resumeIdle)
	h.wantAck()
	h.hold(meta.LeaseWrite, dirAttr(sharedDir))
	id := h.request(createIn(sharedDir, "first"))
	listing := h.op()
	h.recallDir(3, meta.RecallRelease)
	h.advance(dirSlice + sliceIdle)
	h.reply(listing.ID, &meta.DirResult{EOF: true})
	h.wantResult(id)
	for end := h.now + minWriteSlice; h.now < end; h.advance(sliceIdle / 2) {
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
		h.advance(maxReadSlice / 2)
		if finishes {
			h.step(ReadFinished{sharedFile})
			h.wantSliceEnd(resumeIdle)
		} else {
			h.wantSliceEnd(maxReadSlice / 2)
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
	h.advance(maxReadSlice / 2)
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
	h.wantSliceEnd(resumeIdle) // although it is the first recall
	h.hold(meta.LeaseRead, content.Attr)
	h.request(&meta.GetAttr{Ino: sharedDir})
	h.recallFile(3)
	h.wantSliceEnd(resumeIdle)
}

// A read that gets no lease on a shared file tries again after a pause.
func TestReadPausesWithoutLease(t *testing.T) {
	h, content := following(t)
	id := h.request(ReadFile{Ino: sharedFile, Len: 100})
	h.reply(h.op().ID, content)
	h.reply(h.op().ID, &meta.AcquireResult{Attrs: []meta.Attr{content.Attr}})
	h.advance(retryPause - 1)
	if ops := sentOps(h); len(ops) > 0 {
		t.Fatalf("sent %+v during the pause", ops[0].Op)
	}
	h.advance(1)
	h.replyWithGrants(h.op().ID, content, readGrants(sharedFile))
	if !h.wantResult(id).(*FilePlan).Keep {
		t.Error("the read has no lease")
	}
}

// A caller that gets no processor for a moment must not lose every time slice after one change.
func TestInterruptedWriterKeepsItsNextTimeSlice(t *testing.T) {
	for pause, want := range map[Time]Time{sliceIdle / 2: minWriteSlice, 2 * sliceIdle: sliceIdle} {
		s := newSharedInode(0, true)
		s.hasChanged, s.answers, s.usedAt = true, 1, pause
		s.startSlice(dirSlice, meta.LeaseWrite)
		s.hasChanged, s.idleAt = true, dirSlice+sliceIdle
		if got := s.sliceEnd(meta.LeaseWrite, false, dirSlice) - dirSlice; got != want {
			t.Errorf("a writer that came back after %d ns may idle for %d ns, want %d", pause, got, want)
		}
	}
}

// Among many readers, one keeps a file until its next call shows that the last has returned.
func TestCrowdedReaderKeepsLeaseUntilItsNextCall(t *testing.T) {
	h, content := following(t)
	h.c.slicer.find(sharedFile).slack = 2 * crowdSlack
	h.hold(meta.LeaseRead, content.Attr)
	h.recallFile(2)
	h.advance(maxReadSlice)
	h.wantNoRecallStarted()
	h.wantResult(h.request(&meta.GetAttr{Ino: sharedFile}))
	h.advance(1)
	h.wantAck()
}

func TestSlowReadersShortenTheWritersTimeSlice(t *testing.T) {
	settled := func(readers bool, wait Time) Time {
		s := newSharedInode(0, false)
		s.downgraded = readers
		for range 50 {
			s.startSlice(s.usedAt+wait, meta.LeaseWrite)
		}
		return s.writeSlice
	}
	if got := settled(true, crowdWait); got != fileSlice {
		t.Errorf("%d ns beside quick readers, want %d", got, fileSlice)
	}
	if readers, writer := settled(true, 2*crowdWait), settled(false, 2*crowdWait); readers > writer*4/5 {
		t.Errorf("%d ns beside slow readers, and %d beside a writer", readers, writer)
	}
}

package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestFirstSession(t *testing.T) {
	h := newHarness(t)
	c := one(h, take[Connect](h), "connects")
	if c.Stream != 1 || c.Hint != "" || c.After != 0 {
		t.Fatalf("connect %+v", c)
	}
	id := h.request(&meta.GetAttr{Ino: 1})
	h.wantQuiet("without a stream")
	h.streamUp()
	if o := one(h, frames[*meta.Open](h), "opens"); o.Nonce != [16]byte{9} {
		t.Fatalf("nonce %v", o.Nonce)
	}
	h.welcome(77)
	o := h.op()
	h.reply(o.ID, attrOf(1, 0, 1))
	h.wantResult(id)
	if s := h.c.Stats(); s.State != StateReady || s.Session != 77 {
		t.Fatalf("%+v", s)
	}
}

func TestBackOffDoublesAndWelcomeResetsIt(t *testing.T) {
	h := newHarness(t)
	take[Connect](h)
	for _, want := range []Time{50e6, 100e6, 200e6, 250e6, 250e6} {
		h.streamDown()
		if c := one(h, take[Connect](h), "connects"); c.After != h.now+want {
			t.Fatalf("after %d, want %d", c.After-h.now, want)
		}
	}
	h.streamUp()
	h.welcome(1)
	h.streamDown()
	if c := one(h, take[Connect](h), "connects"); c.After != h.now+50e6 {
		t.Fatalf("after welcome: %d", c.After-h.now)
	}
}

func TestPauseGrowsOnlyAfterTheSessionMayHaveExpired(t *testing.T) {
	h := ready(t)
	pause := func() Time {
		take[Connect](h)
		h.streamDown()
		return one(h, take[Connect](h), "connects").After - h.now
	}
	for range 3 {
		pause()
	}
	for _, step := range []struct{ wait, want Time }{{15e9, 250e6}, {2e9, 500e6}, {3e9, 1250e6}, {3600e9, 1250e6}} {
		h.advance(step.wait)
		if got := pause(); got != step.want {
			t.Fatalf("pause of %d at %d after the session's end, want %d", got, h.now-h.c.ses.validUntil, step.want)
		}
	}
	h.streamUp()
	h.frame(&meta.NotLeader{Leader: 2, Address: "b:1"})
	if got := one(h, take[Connect](h), "connects").After - h.now; got != maxReconnectDelay/4 {
		t.Fatalf("pause of %d after a hint", got)
	}
	h.streamUp()
	h.welcome(1)
	if got := pause(); got != 50e6 {
		t.Fatalf("pause of %d after Welcome", got)
	}
}

func TestNotLeaderGivesHint(t *testing.T) {
	h := ready(t)
	h.frame(&meta.NotLeader{Leader: 2, Address: "b:1"})
	c := one(h, take[Connect](h), "connects")
	if c.Hint != "b:1" || c.Stream != 2 || c.After >= h.now+50e6 || c.After <= h.now {
		t.Fatalf("connect %+v at %d", c, h.now)
	}
	one(h, take[Disconnect](h), "disconnects")
	// Frames that still arrive on the old stream are ignored.
	h.step(FrameIn{Stream: 1, Frame: &meta.Evicted{}})
	if h.c.Stats().Session != 77 {
		t.Fatal("old stream was heard")
	}
}

func TestRenewAndSilence(t *testing.T) {
	h := ready(t)
	h.advance(5e9)
	r := one(h, frames[*meta.Renew](h), "renewals")
	h.frame(&meta.Renewed{Seq: r.Seq})
	h.advance(5e9)
	one(h, frames[*meta.Renew](h), "renewals")
	// Valid from the send of the last one answered: 5 s after the start + 15 s.
	if got, want := h.c.ses.validUntil, Time(1e9+5e9+15e9); got != want {
		t.Fatalf("valid until %d, want %d", got, want)
	}
	h.advance(h.c.ses.silenceLimit()) // unanswered for a period: the stream is given up
	one(h, take[Disconnect](h), "disconnects")
	one(h, take[Connect](h), "connects")
	take[Notice](h)
	h.advance(5e9 + 1)
	if n := one(h, take[Notice](h), "notices"); n.Err == nil || n.Err.Kind != errs.Timeout {
		t.Fatalf("notice %+v", n)
	}
	// The client does not end the session: the server may still know it.
	h.streamUp()
	one(h, frames[*meta.Resume](h), "resumes")
}

// A server that does not answer Open is abandoned after a second. Each further
// attempt gets more time, until one is answered.
func TestNoWelcome(t *testing.T) {
	h := newHarness(t)
	for _, patience := range []Time{1e9, 2e9, 4e9, 8e9, 10e9, 10e9} {
		h.streamUp()
		h.out = nil
		h.advance(patience - 1)
		if n := len(take[Disconnect](h)); n > 0 {
			t.Fatalf("given up before %v", patience)
		}
		h.advance(1)
		one(h, take[Disconnect](h), "disconnects")
	}
	h.streamUp()
	h.welcome(77)
	h.streamDown()
	h.streamUp()
	h.out = nil
	h.advance(welcomeTimeout)
	one(h, take[Disconnect](h), "disconnects")
}

func TestResumeReclaimsAndResends(t *testing.T) {
	h := contended(t)
	lookup := h.request(&meta.Lookup{Parent: 1, Name: "a"})
	h.reply(h.op().ID, &meta.EntryResult{Attr: regular(10, 0, 1)})
	h.wantResult(lookup)
	mk := h.request(&meta.Make{Parent: 1, Name: "a", Mode: meta.ModeRegular})
	made := h.op().ID
	h.reply(made, &meta.EntryResult{Attr: regular(10, 0, 1)})
	h.wantResult(mk)
	a := h.request(&meta.SetXattr{Ino: 10, Name: "user.x"})
	b := h.request(&meta.GetAttr{Ino: 10})
	first := sentOps(h)
	h.streamDown()
	h.wantQuiet("while down")
	h.streamUp()
	h.welcome(77)
	sent := take[Send](h)
	if r, ok := sent[0].Frame.(*meta.Resume); !ok || r.Session != 77 || r.Epoch != 4 || r.Nonce != [16]byte{9} {
		t.Fatalf("resume %+v", sent[0].Frame)
	}
	rc, ok := sent[1].Frame.(*meta.Reclaim)
	if !ok || !rc.Last || len(rc.Pins) != 1 || rc.Pins[0] != (meta.Pin{Ino: 10, Count: 2}) {
		t.Fatalf("reclaim %+v", rc)
	}
	for _, s := range sent {
		h.out = append(h.out, s)
	}
	again := sentOps(h)
	if len(again) != 2 || again[0].ID != first[0].ID || again[1].ID != first[1].ID || again[0].Op != first[0].Op {
		t.Fatalf("resent %+v, first %+v", again, first)
	}
	// No reply has confirmed the frame that carried the Make's acknowledgement,
	// so it is sent again.
	if len(again[0].Acked) != 1 || again[0].Acked[0] != made {
		t.Fatalf("acked %v", again[0].Acked)
	}
	h.replyErr(first[0].ID, errs.NotExist)
	h.wantErr(a, errs.NotExist)
	h.reply(first[1].ID, attrOf(10, 0, 1))
	h.wantResult(b)
	h.replyErr(first[1].ID, errs.IO)
	h.wantQuiet("a reply to nothing")
}

func TestReclaimInFrames(t *testing.T) {
	h := ready(t)
	const n = pinsPerReclaim + 5
	dir := &meta.DirResult{Plus: true, EOF: true}
	for i := range n {
		dir.Entries = append(dir.Entries, meta.DirEntry{Attr: regular(meta.Ino(1000+i), 0, 1)})
	}
	id := h.request(&meta.ReadDir{Dir: 1, Limit: n, Plus: true})
	h.reply(h.op().ID, dir)
	h.wantResult(id)
	h.streamDown()
	h.streamUp()
	h.welcome(77)
	rc := frames[*meta.Reclaim](h)
	if len(rc) != 2 || len(rc[0].Pins) != pinsPerReclaim || rc[0].Last || len(rc[1].Pins) != 5 || !rc[1].Last {
		t.Fatalf("%d reclaims", len(rc))
	}
}

func TestRefusedOpenIsFinal(t *testing.T) {
	h := newHarness(t)
	a := h.request(&meta.GetAttr{Ino: 1})
	h.streamUp()
	h.frame(&meta.Evicted{Err: errs.E("open", errs.NotExist, "no such drive", nil)})
	h.wantErr(a, errs.NotExist)
	if h.c.Stats().State != StateEnded {
		t.Fatal("not ended")
	}
	take[Connect](h)
	b := h.request(Fsync{Ino: 9})
	h.wantErr(b, errs.NotExist)
	h.advance(60e9)
	if len(take[Connect](h)) > 0 {
		t.Fatal("connects again")
	}
}

// TestExpiredOpenIsTriedAgain: the session that an unanswered Open made ended
// before the client learned of it.
func TestExpiredOpenIsTriedAgain(t *testing.T) {
	h := newHarness(t)
	h.streamUp()
	h.streamDown()
	h.streamUp()
	o := frames[*meta.Open](h)
	if len(o) != 2 || o[0].Nonce != o[1].Nonce {
		t.Fatalf("opens %+v", o)
	}
	h.evict()
	h.streamUp()
	if p := one(h, frames[*meta.Open](h), "opens"); p.Nonce == o[0].Nonce {
		t.Fatal("same nonce again")
	}
}

func TestEvictionReportsLostData(t *testing.T) {
	h := withWriteLeases(t)
	h.refusing = true
	h.step(OpenFile{Ino: 10})
	h.step(OpenFile{Ino: 10})
	h.step(OpenFile{Ino: 11})
	h.write(10, 0, 100)
	h.write(11, 0, 100)
	sync := h.request(Fsync{Ino: 10})
	h.record()
	change := h.request(&meta.Unlink{Parent: 1, Name: "x"})
	h.op()
	read := h.request(&meta.GetAttr{Ino: 22})
	getattr := h.op()
	h.evict()
	got := map[ReqID]errs.Kind{}
	for _, a := range take[Answer](h) {
		got[a.ID] = errs.KindOf(a.Err)
	}
	if len(got) != 2 || got[sync] != errs.IO || got[change] != errs.IO {
		t.Fatalf("answers %v", got)
	}
	h.streamUp()
	if o := one(h, frames[*meta.Open](h), "opens"); o.Nonce == [16]byte{9} {
		t.Fatal("nonce used again")
	}
	h.welcome(78)
	if o := h.op(); o.ID != getattr.ID {
		t.Fatalf("sent %+v, want the read again", o)
	}
	h.reply(getattr.ID, attrOf(22, 0, 1))
	h.wantResult(read)
	for range 2 { // not once but until all handles are closed
		h.wantErr(h.request(WriteFile{Ino: 10, Data: []byte("x")}), errs.IO)
		h.wantErr(h.request(Flush{Ino: 10}), errs.IO)
	}
	h.step(CloseFile{Ino: 10})
	h.wantErr(h.request(Fsync{Ino: 10}), errs.IO)
	h.step(CloseFile{Ino: 10})
	h.step(OpenFile{Ino: 10})
	h.hold(meta.LeaseWrite, regular(10, 0, 1))
	h.frame(&meta.Credited{Unlimited: true})
	h.write(10, 0, 5)
	h.wantErr(h.request(Fsync{Ino: 11}), errs.IO)
}

func TestNewSessionDeclaresPins(t *testing.T) {
	h := contended(t)
	id := h.request(&meta.Lookup{Parent: 1, Name: "a"})
	h.reply(h.op().ID, &meta.EntryResult{Attr: regular(10, 0, 1)})
	h.wantResult(id)
	late := h.request(&meta.Unlink{Parent: 1, Name: "b"}) // never sent before the eviction
	h.op()
	h.streamDown()
	queued := h.request(&meta.Rmdir{Parent: 1, Name: "c"})
	h.streamUp()
	h.evict()
	h.wantErr(late, errs.IO)
	h.streamUp()
	h.welcome(78)
	sent := take[Send](h)
	var order []meta.FrameKind
	for _, s := range sent[len(sent)-2:] {
		order = append(order, s.Frame.FrameKind())
	}
	if order[0] != meta.FrameReclaim || order[1] != meta.FrameOp {
		t.Fatalf("order %v", order)
	}
	h.reply(sent[len(sent)-1].Frame.(*meta.OpFrame).ID, attrOf(5, 0, 1))
	h.wantResult(queued)
}

func TestShutdown(t *testing.T) {
	h := withWriteLeases(t)
	h.write(10, 0, 100)
	id := h.request(Shutdown{})
	h.record()
	h.wantErr(h.request(&meta.GetAttr{Ino: 1}), errs.Expired)
	if len(frames[*meta.Close](h)) > 0 {
		t.Fatal("closed before the data is published")
	}
	h.ackLog()
	one(h, frames[*meta.Close](h), "closes")
	// The stream breaks, so Close is sent again.
	h.streamDown()
	h.streamUp()
	h.welcome(77)
	one(h, frames[*meta.Close](h), "closes")
	h.evict()
	h.wantResult(id)
	h.wantErr(h.request(&meta.GetAttr{Ino: 1}), errs.Expired)
	if s := h.c.Stats(); s.State != StateEnded || s.Dirty+s.Files+s.Requests != 0 {
		t.Fatalf("%+v", s)
	}
}

// Shutdown waits for a mutation that is still acquiring its lease.
func TestShutdownWaitsForChanges(t *testing.T) {
	h := withCredit(t)
	h.hold(meta.LeaseRead, regular(10, 0, 1))
	change := h.request(&meta.SetAttr{Ino: 10, Set: meta.SetMode, Mode: 0o600})
	lease := h.op()
	end := h.request(Shutdown{})
	if len(frames[*meta.Close](h)) > 0 {
		t.Fatal("closed too early")
	}
	h.frame(&meta.Reply{ID: lease.ID, Outcome: succeed(&meta.AcquireResult{Attrs: []meta.Attr{regular(10, 0, 1)}}), Grants: writeGrants(10)})
	h.wantResult(change)
	h.record()
	h.ackLog()
	one(h, frames[*meta.Close](h), "closes")
	h.frame(&meta.Evicted{Err: errs.E("session", errs.Expired, "closed", nil)})
	h.wantResult(end)
}

func TestShutdownReportsLostData(t *testing.T) {
	h := withWriteLeases(t)
	h.write(10, 0, 5000)
	id := h.request(Shutdown{})
	h.step(BlockFailed{Token: h.put().Token, Err: errs.E("put", errs.NoSpace, "", nil)})
	h.advance(logDelay)
	h.ackLog()
	h.evict()
	h.wantErr(id, errs.NoSpace)

	h = newHarness(t)
	h.wantResult(h.request(Shutdown{})) // never connected, nothing to do
}

// While an operation is unanswered, a silent stream is probed after a second
// and abandoned after more than five. Idle streams are left alone.
func TestSilentLeader(t *testing.T) {
	h := ready(t)
	h.advance(3e9)
	if len(frames[*meta.Renew](h)) > 0 {
		t.Fatal("an idle stream was probed")
	}
	h.request(&meta.GetAttr{Ino: 1})
	o := h.op()
	h.advance(1e9)
	r := one(h, frames[*meta.Renew](h), "renewals")
	h.advance(3.9e9)
	if len(take[Disconnect](h)) > 0 {
		t.Fatal("the client left a leader that is only slow")
	}
	h.frame(&meta.Renewed{Seq: r.Seq}) // alive, the operation just takes long
	h.advance(1e9)
	one(h, frames[*meta.Renew](h), "renewals")
	h.advance(5.25e9)
	one(h, take[Disconnect](h), "disconnects")
	h.streamUp()
	h.welcome(77)
	if again := h.op(); again.ID != o.ID {
		t.Fatalf("%+v", again)
	}
	h.reply(o.ID, attrOf(1, 0, 1))

	// A wait for a lock does not trigger a probe.
	h.request(&meta.SetLock{Wait: true})
	h.out = nil
	h.advance(1.5e9)
	if n := len(frames[*meta.Renew](h)); n > 0 {
		t.Fatal("a wait for a lock caused a probe")
	}
}

// If a stream ends because another server leads, the client connects to that
// server, with a shorter back-off.
func TestStreamDownWithLeaderHint(t *testing.T) {
	h := ready(t)
	h.step(StreamDown{Stream: h.c.ses.stream, Err: errs.E("stream", errs.NotLeader, "", nil).WithHint("b:1")})
	if c := one(h, take[Connect](h), "connects"); c.Hint != "b:1" || c.After != h.now+h.c.cfg.RetryAfter/4 {
		t.Errorf("%+v", c)
	}
}

func TestResumeAtServersThatLostRecords(t *testing.T) {
	h := withLeases(t)
	h.ownDir(1)
	h.make(1, "f", meta.ModeRegular|0o644)
	h.log()
	h.ackLog()
	for range 2 { // the first Close is lost
		h.streamDown()
		h.streamUp()
		h.out = nil
		h.frame(&meta.Welcome{Session: 77, Epoch: 4, Root: dirAttr(1), TTLMillis: 15000, Resumed: true})
		if f := one(h, take[Send](h), "frames").Frame; f.FrameKind() != meta.FrameClose {
			t.Fatalf("sent %+v", f)
		}
	}
	h.evict()
	h.streamUp()
	h.welcome(78)
	h.request(&meta.Lookup{Parent: 1, Name: "f"})
	h.op() // not from the cache
	if n := h.c.Stats().Lost; n != 1 || h.c.Lost() == nil {
		t.Fatalf("%d lost: %v", n, h.c.Lost())
	}
}

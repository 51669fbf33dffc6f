package core

import (
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// phase is where the session's stream stands.
type phase uint8

const (
	phaseDown    phase = iota // a stream was asked for
	phaseOpening              // it is up; Open or Resume went out
	phaseReady                // Welcome came
	phaseEnded                // closed or refused: no stream ever again
)

// session is the state of the connection and of the session above it. The
// session outlives streams; its id is 0 until the first Welcome and between
// an eviction and the next one.
type session struct {
	c *Client

	phase   phase
	stream  uint64 // number of the newest stream asked for; others are ignored
	id      meta.SessionID
	epoch   uint64
	nonce   [16]byte
	opens   int // Open frames sent with this nonce
	root    meta.Ino
	backoff Time // before the next stream
	helloAt Time // when Open or Resume was sent
	welcome Time // how long after that Welcome may come
	ttl     Time

	validUntil Time  // the server keeps the session at least until then
	trustUntil Time  // leases count until then
	wall       int64 // the servers' wall clock minus the own time, Unix nanoseconds
	warned     bool  // that this moment passed
	renewSeq   uint64
	renewAt    Time
	renewals   []renewal // unanswered, oldest first
	token      newToken

	heardAt     Time // when the last frame came
	expectSince Time // since when something is unanswered; 0 = nothing is

	closeSent bool
	err       error // phaseEnded: what later requests are told
	said      Notice
}

type renewal struct {
	seq uint64
	at  Time
}

func (s *session) state() State {
	switch s.phase {
	case phaseReady:
		return StateReady
	case phaseEnded:
		return StateEnded
	}
	return StateConnecting
}

func (ses *session) owner() chunk.Owner {
	return chunk.Owner{
		Group: ses.c.cfg.Group, Drive: uint64(ses.c.cfg.Open.Capability.Drive),
		Session: uint64(ses.id), Epoch: ses.epoch,
	}
}

func (ses *session) connect(hint string, after Time) {
	ses.phase = phaseDown
	ses.stream++
	ses.c.emit(Connect{Stream: ses.stream, Hint: hint, After: after})
}

// retry asks for another stream after a pause that doubles until a Welcome.
// A hint is worth a shorter one.
func (ses *session) retry(hint string) {
	d := ses.backoff
	ses.backoff = min(2*d, maxRetry)
	if hint != "" {
		d /= 4
	}
	ses.connect(hint, ses.c.now+d)
}

// resetBackoff forgets earlier attempts to reach a leader.
func (ses *session) resetBackoff() {
	ses.backoff, ses.welcome = ses.c.cfg.RetryAfter, min(helloDelay, helloPeriods*ses.c.cfg.RenewEvery)
}

// dropStream ends the use of the current stream.
func (ses *session) dropStream(err *errs.Error, hint string) {
	ses.renewals = nil
	ses.c.voidRecalls()
	ses.c.ops.streamDown()
	ses.c.pins.streamDown()
	ses.c.watch.streamDown()
	ses.c.say(StateConnecting, err, "operations wait for the metadata servers")
	ses.retry(hint)
}

func (ses *session) streamDown(ev StreamDown) {
	if ev.Stream != ses.stream || ses.phase == phaseEnded {
		return
	}
	hint := ""
	if errs.Is(ev.Err, errs.NotLeader) {
		hint = errs.HintOf(ev.Err) // another server told of it
	}
	ses.dropStream(errs.E("stream", errs.Unavailable, "", ev.Err), hint)
}

func (ses *session) streamUp(stream uint64) {
	if stream != ses.stream || ses.phase != phaseDown {
		return
	}
	ses.phase = phaseOpening
	ses.helloAt = ses.c.now
	if ses.id == 0 {
		open := ses.c.cfg.Open
		open.Nonce = ses.nonce
		ses.opens++
		ses.c.send(&open)
		return
	}
	ses.c.send(&meta.Resume{Session: ses.id, Epoch: ses.epoch, Nonce: ses.nonce})
	// What is held depends on how far the log got: Welcome tells.
}

func (c *Client) frameIn(ev FrameIn) {
	if ev.Stream != c.ses.stream || c.ses.phase == phaseDown || c.ses.phase == phaseEnded {
		return
	}
	c.ses.heardAt = c.now
	switch f := ev.Frame.(type) {
	case *meta.Welcome:
		c.ses.onWelcome(f)
	case *meta.Reply:
		c.ops.reply(f)
	case *meta.Renewed:
		c.ses.renewed(f)
	case *meta.LogAck:
		c.log.onAck(f)
	case *meta.Recall:
		c.onRecall(f)
	case *meta.Credited:
		c.credit.onCredited(f)
	case *meta.Nameless:
		c.pins.nameless(f)
	case *meta.SizeChanged:
		c.watch.sizeChanged(f)
	case *meta.Announcing:
		c.watch.onAnnouncing(f)
	case *meta.Moved:
		c.emit(Moved{f.Dir})
	case *meta.Evicted:
		c.evicted(f.Err)
	case *meta.NotLeader:
		c.emit(Disconnect{Stream: c.ses.stream})
		c.ses.dropStream(errs.E("stream", errs.NotLeader, "server does not lead the group", nil).WithHint(f.Address), f.Address)
	default:
		// A frame of a protocol that this version does not speak.
	}
}

func (ses *session) onWelcome(w *meta.Welcome) {
	if ses.phase != phaseOpening {
		return
	}
	fresh := ses.id == 0
	ses.phase, ses.id, ses.epoch, ses.root = phaseReady, w.Session, w.Epoch, w.Root.Ino
	ses.ttl = Time(w.TTLMillis) * 1e6
	ses.validUntil, ses.warned = ses.helloAt+ses.ttl, false
	ses.tellWall(w.Now)
	ses.c.leases.renewedValidity(ses.helloAt)
	ses.renewAt = ses.helloAt + ses.renewEvery()
	ses.resetBackoff()
	ses.c.log.poisoned = false
	ses.c.watch.streamUp() // before Reclaim, for which the changes of others wait
	switch {
	case fresh:
		ses.c.log.last, ses.c.log.acked, ses.c.log.sent = w.LastLogSeq, w.LastLogSeq, w.LastLogSeq
		ses.c.pins.reclaimFresh()
	default:
		ses.c.log.resumeAt(w.LastLogSeq)
		ses.c.pins.reclaim()
	}
	ses.c.say(StateReady, nil, fmt.Sprintf("session %d", ses.id))
	if ses.closeSent {
		ses.c.send(&meta.Close{})
	}
	ses.c.log.pump() // operations name what is in it
	ses.c.ops.resend()
	ses.c.credit.renew()
}

// renewEvery is the pause between renewals: short sessions need more of them.
func (ses *session) renewEvery() Time {
	if ses.ttl == 0 {
		return ses.c.cfg.RenewEvery
	}
	return min(ses.c.cfg.RenewEvery, ses.ttl/3)
}

func (ses *session) renewed(f *meta.Renewed) {
	seq := f.Seq
	ses.tellWall(f.Now)
	for len(ses.renewals) > 0 && ses.renewals[0].seq <= seq {
		if ses.renewals[0].seq == seq {
			ses.validUntil, ses.warned = ses.renewals[0].at+ses.ttl, false
			ses.c.leases.renewedValidity(ses.renewals[0].at)
			ses.tokenArrived(seq)
		}
		ses.renewals = ses.renewals[1:]
	}
}

// due renews the session and gives up streams that are silent: the
// server answers Renew before anything else, so silence for a whole period
// means that the stream leads nowhere. So does a Welcome that does not come;
// but a server under load may need long for it, and is given more time with
// each attempt.
func (ses *session) due() {
	unwelcome := ses.phase == phaseOpening && ses.c.now >= ses.helloAt+ses.welcome
	if unwelcome {
		ses.welcome = min(2*ses.welcome, helloPeriods*ses.c.cfg.RenewEvery)
	}
	switch {
	case unwelcome,
		ses.phase == phaseReady && ses.c.now >= ses.renewAt && len(ses.renewals) > 0,
		ses.phase == phaseReady && ses.silence() >= ses.silenceLimit()+ses.silenceLimit()/2:
		ses.c.emit(Disconnect{Stream: ses.stream})
		ses.dropStream(errs.E("stream", errs.Timeout, "server does not answer", nil), "")
	case ses.phase == phaseReady && (ses.c.now >= ses.renewAt || ses.silence() >= ses.silenceLimit() && len(ses.renewals) == 0):
		ses.renew()
	}
	if ses.id != 0 && ses.phase != phaseEnded && !ses.warned && ses.c.now > ses.validUntil {
		ses.warned = true
		ses.c.say(ses.state(), errs.E("session.renew", errs.Timeout, "", nil),
			"session not renewed in time: the servers may end it and unpublished data would be lost")
	}
}

// silenceLimit is how long a stream may be silent while something is unanswered
// before it is asked for a sign of life, and half of it more before it is given up: a
// leader that stands still must not hold up who can be served by another.
func (ses *session) silenceLimit() Time { return min(quietDelay, ses.renewEvery()) }

// silence is for how long nothing was heard that could have been.
func (ses *session) silence() Time {
	if ses.expectSince == 0 {
		return 0
	}
	return ses.c.now - max(ses.heardAt, ses.expectSince)
}

// expect notes whether the servers owe an answer. Who waits for a lock may wait
// for long.
func (ses *session) expect() {
	owed := ses.phase == phaseReady && (len(ses.renewals) > 0 || ses.c.log.sent > ses.c.log.acked)
	if ses.phase == phaseReady && !owed {
		ses.c.ops.flight.Scan(func(_ meta.OpID, o *op) bool {
			owed = o.body.Kind() != meta.KindSetLock
			return !owed
		})
	}
	switch {
	case !owed:
		ses.expectSince = 0
	case ses.expectSince == 0:
		ses.expectSince = ses.c.now
	}
}

func (ses *session) timers(want func(Time)) {
	switch ses.phase {
	case phaseOpening:
		want(ses.helloAt + ses.welcome)
	case phaseReady:
		want(ses.renewAt)
		if s := ses; s.expectSince != 0 {
			t := max(s.heardAt, s.expectSince) + ses.silenceLimit()
			if ses.silence() >= ses.silenceLimit() {
				t += ses.silenceLimit() / 2
			}
			want(t)
		}
	}
	if ses.id != 0 && !ses.warned && ses.phase != phaseEnded {
		want(ses.validUntil + 1)
	}
}

// evicted handles the end of the session or the refusal of Open.
func (c *Client) evicted(e *errs.Error) {
	s := &c.ses
	if e == nil {
		e = errs.E("session", errs.Expired, "", nil)
	}
	c.emit(Disconnect{Stream: s.stream})
	if s.id == 0 {
		if e.Kind == errs.Expired && s.opens > 1 {
			// An earlier Open with this nonce made a session that ended
			// unseen. Nothing was done in it.
			c.ses.newNonce()
			c.ses.dropStream(e, "")
			return
		}
		c.end(e)
		return
	}
	if s.closeSent {
		if !c.quiesced(e) {
			c.end(nil)
		}
		return
	}
	s.id = 0
	c.ses.newNonce()
	c.ses.dropStream(e, "")
	c.loseSession(e)
}

// Nonce is the secret of the current session.
func (c *Client) Nonce() [16]byte { return c.ses.nonce }

// Session identifies the current session; it is zero if there is none.
func (c *Client) Session() meta.Resume {
	if c.ses.id == 0 {
		return meta.Resume{}
	}
	return meta.Resume{Session: c.ses.id, Epoch: c.ses.epoch, Nonce: c.ses.nonce}
}

func (ses *session) newNonce() {
	ses.nonce, ses.opens = [16]byte(ses.c.cfg.NewBlockID()), 0
}

// loseSession drops what only the ended session could have completed.
// Operations that were never sent and reads go on in the next session.
func (c *Client) loseSession(cause *errs.Error) {
	err := errs.E("session", errs.IO, "session expired; unpublished data is lost", cause)
	c.journal.failures = true
	lostOps := c.leases.loseLeases(err)
	c.wb.forgetPuts()
	c.wb.late = late{}
	c.ops.acks, c.ops.ackAt = nil, 0
	lostFiles := 0
	var files []*file
	c.wb.files.Scan(func(_ meta.Ino, f *file) bool { files = append(files, f); return true })
	for _, f := range files {
		c.wb.restartAppend(f)
		if c.wb.dropData(f, err) {
			lostFiles++
		}
	}
	var gone []*op
	c.ops.flight.Scan(func(_ meta.OpID, o *op) bool {
		if !o.read {
			gone = append(gone, o)
		}
		return true
	})
	for _, o := range gone {
		c.ops.flight.Delete(o.id)
		c.ops.mutations--
		o.done(nil, errs.E("session", errs.IO, "session expired; the outcome is unknown", cause))
		c.emit(OpGone{o.id})
	}
	for _, f := range files {
		c.wb.nextAppend(f)
		c.wb.reap(f)
	}
	c.wb.losses.add(lostOps.records+lostFiles, err)
	c.stats.Lost += uint64(lostOps.records + lostFiles)
	if lostOps.records > 0 {
		c.say(StateConnecting, err, fmt.Sprintf("%d operations in %d directories are lost", lostOps.records, lostOps.dirs))
	}
	if lostFiles > 0 {
		c.say(StateConnecting, err, fmt.Sprintf("unpublished data of %d files is lost", lostFiles))
	}
	if c.shutdown != nil && c.stopErr == nil && lostFiles+lostOps.records > 0 {
		c.stopErr = err
	}
}

// end makes the client refuse everything: after Shutdown (e nil) or a refusal.
func (c *Client) end(e *errs.Error) {
	s := &c.ses
	s.phase = phaseEnded
	s.err = e
	text := "session closed"
	if e == nil {
		s.err = errs.E("session", errs.Expired, "session closed", nil)
	} else {
		text = "session refused"
	}
	c.dropEverything(s.err)
	c.watch.streamDown()
	c.say(StateEnded, e, text)
}

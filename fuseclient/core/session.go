package core

import (
	"cmp"
	"fmt"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// phase is the state of the session's stream.
type phase uint8

const (
	phaseDown    phase = iota // a stream has been requested
	phaseOpening              // the stream is up and Open or Resume was sent
	phaseReady                // Welcome has arrived
	phaseEnded                // closed or refused, permanently
)

// session is the state of the session and its stream. A session outlives its
// streams. Its id is 0 before the first Welcome, and from an eviction until the
// next Welcome.
type session struct {
	c *Client

	phase       phase
	stream      uint64 // number of the latest stream; events of older ones are ignored
	id          meta.SessionID
	epoch       uint64
	nonce       [16]byte
	opens       int // Open frames sent with this nonce
	root        meta.Ino
	backoff     Time // pause before the next stream
	helloAt     Time // when Open or Resume was sent
	welcomeWait Time // how long after helloAt to wait for Welcome
	ttl         Time

	validUntil       Time  // the server keeps the session at least until then
	leasesValidUntil Time  // leases may be used until then
	wallOffset       int64 // the servers' Unix time minus Client.now, in nanoseconds
	expiryWarned     bool  // a Notice has reported that validUntil passed
	renewSeq         uint64
	renewAt          Time
	renewals         []renewal // unanswered, oldest first
	token            pendingToken

	lastFrameAt   Time
	awaitingSince Time // since when a reply has been outstanding; 0 if none is

	proofStream uint64 // the last stream whose server reads meta.LeaseProofs

	closeSent  bool
	err        error // in phaseEnded, the error for all later requests
	lastNotice Notice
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

// reconnect asks for another stream after a back-off that doubles until a
// Welcome arrives. With a hint about the leader the pause is shorter.
func (ses *session) reconnect(hint string) {
	d := ses.backoff
	ses.backoff = min(2*d, maxReconnectDelay)
	if hint != "" {
		d /= 4
	} else {
		d = max(d, ses.outageDelay())
	}
	ses.connect(hint, ses.c.now+d)
}

// outageDelay is the pause between attempts in a long outage, when hundreds of mounts must leave the
// processors to servers that are starting. The pause grows only after validUntil, so it cannot cost a session
// that a quick attempt would save. A later leader keeps the session for a whole TTL.
func (ses *session) outageDelay() Time {
	if ses.id == 0 || ses.validUntil == 0 {
		return 0
	}
	return min(ses.c.now-ses.validUntil, ses.renewEvery()) / 4
}

// resetBackoff forgets earlier attempts to reach a leader.
func (ses *session) resetBackoff() {
	ses.backoff, ses.welcomeWait = ses.c.cfg.RetryAfter, min(welcomeTimeout, welcomePeriods*ses.c.cfg.RenewEvery)
}

// leaveStream ends the use of the current stream.
func (ses *session) leaveStream() {
	ses.renewals = nil
	ses.c.blanket.streamDown()
	ses.c.abandonRecalls()
	ses.c.ops.streamDown()
	ses.c.pins.streamDown()
	ses.c.watch.streamDown()
}

// dropStream replaces a stream that has failed.
func (ses *session) dropStream(err *errs.Error, hint string) {
	ses.leaveStream()
	ses.c.emitNotice(StateConnecting, err, "operations wait for the metadata servers")
	ses.reconnect(hint)
}

func (ses *session) streamDown(ev StreamDown) {
	if ev.Stream != ses.stream || ses.phase == phaseEnded {
		return
	}
	hint := ""
	if errs.Is(ev.Err, errs.NotLeader) {
		hint = errs.HintOf(ev.Err) // another server reported the new leader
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
	// Reclaim must wait for Welcome, which says how much of the log arrived.
}

func (c *Client) handleFrame(ev FrameIn) {
	if ev.Stream != c.ses.stream || c.ses.phase == phaseDown || c.ses.phase == phaseEnded {
		return
	}
	c.ses.lastFrameAt = c.now
	switch f := ev.Frame.(type) {
	case *meta.Welcome:
		c.ses.onWelcome(f)
	case *meta.Reply:
		c.ops.onReply(f)
	case *meta.Renewed:
		c.ses.onRenewed(f)
		c.blanket.onRenewed()
	case *meta.LogAck:
		c.log.onAck(f)
	case *meta.Recall:
		if !c.blanket.onRecall(f) {
			c.drive.onRecall(f)
			c.slicer.onRecall(f)
		}
	case *meta.Blanket:
		c.blanket.onBlanket(f)
	case *meta.Credited:
		c.credit.onCredited(f)
	case *meta.Nameless:
		c.pins.onNameless(f)
	case *meta.SizeChanged:
		c.watch.onSizeChanged(f)
	case *meta.LogWindow:
		c.wb.buf.window = int(f.Bytes)
		c.log.setWindow(f.Records)
	case *meta.Announcing:
		c.watch.onAnnouncing(f)
	case *meta.TurnWanted:
		c.databases.onWanted(c.databases.of(f.Index))
	case *meta.AskLocks:
		c.locks.onAskLocks(f)
	case *meta.AskUse:
		c.locks.onAskUse(f)
	case *meta.LeaseProofs:
		c.ses.onProofs(f)
	case *meta.Moved:
		c.emit(Moved{f.Dir})
	case *meta.Evicted:
		c.onEvicted(f.Err)
	case *meta.NotLeader:
		c.emit(Disconnect{Stream: c.ses.stream})
		err := errs.E("stream", errs.NotLeader, "server does not lead the group", nil).WithHint(f.Address)
		c.ses.dropStream(err, f.Address)
	default:
		// Ignore frames of newer protocol versions.
	}
}

func (ses *session) onWelcome(w *meta.Welcome) {
	if ses.phase != phaseOpening {
		return
	}
	fresh := ses.id == 0
	if !fresh && w.LastLogSeq < ses.c.log.acked {
		ses.c.log.onRolledBack(w.LastLogSeq)
		return // nothing else is sent before Evicted arrives
	}
	ses.phase, ses.id, ses.epoch, ses.root = phaseReady, w.Session, w.Epoch, w.Root.Ino
	ses.c.cfg.Group = cmp.Or(w.Grant.Owner.Group, ses.c.cfg.Group) // the drive may have moved
	ses.ttl = Time(w.TTLMillis) * 1e6
	ses.validUntil, ses.expiryWarned = ses.helloAt+ses.ttl, false
	ses.setWallClock(w.Now)
	ses.c.leases.extendValidity(ses.helloAt)
	ses.renewAt = ses.helloAt + ses.renewEvery()
	ses.resetBackoff()
	ses.c.reads.expireMaps()
	ses.c.databases.streamUp()
	ses.c.log.refused, ses.c.wb.buf.window = false, 0
	ses.c.watch.streamUp() // before Reclaim, which unblocks other sessions' changes
	switch {
	case fresh:
		ses.c.log.last, ses.c.log.acked, ses.c.log.sent = w.LastLogSeq, w.LastLogSeq, w.LastLogSeq
		ses.c.pins.reclaimInNewSession()
	default:
		ses.c.log.resumeAt(w.LastLogSeq)
		ses.c.leases.dropIdle()
		ses.c.pins.reclaim()
	}
	ses.c.emitNotice(StateReady, nil, fmt.Sprintf("session %d", ses.id))
	if ses.closeSent {
		ses.c.send(&meta.Close{})
	}
	ses.c.slicer.declare()
	ses.c.drive.declare()
	ses.c.log.sendReady() // first, because operations refer to log records
	ses.c.wb.appends.declare()
	ses.c.ops.resend()
	ses.c.credit.onWelcome()
}

// renewEvery returns the interval between renewals, which is at most a third of
// the TTL.
func (ses *session) renewEvery() Time {
	if ses.ttl == 0 {
		return ses.c.cfg.RenewEvery
	}
	return min(ses.c.cfg.RenewEvery, ses.ttl/3)
}

func (ses *session) onRenewed(f *meta.Renewed) {
	seq := f.Seq
	ses.setWallClock(f.Now)
	if ses.c.now-ses.c.reads.mapsExpiredAt > Time(meta.MapLifetime)-ses.ttl { // until the next renewal
		ses.c.reads.expireMaps()
	}
	for len(ses.renewals) > 0 && ses.renewals[0].seq <= seq {
		if ses.renewals[0].seq == seq {
			ses.validUntil, ses.expiryWarned = ses.renewals[0].at+ses.ttl, false
			ses.c.leases.extendValidity(ses.renewals[0].at)
			ses.confirmToken(seq)
		}
		ses.renewals = ses.renewals[1:]
	}
}

// runTimers renews the session and abandons silent streams. A missing Welcome also means that the
// stream is dead, but a loaded server may be slow to send one, so that timeout grows with each attempt.
func (ses *session) runTimers() {
	welcomeOverdue := ses.phase == phaseOpening && ses.c.now >= ses.helloAt+ses.welcomeWait
	if welcomeOverdue {
		ses.welcomeWait = min(2*ses.welcomeWait, welcomePeriods*ses.c.cfg.RenewEvery)
	}
	switch {
	case welcomeOverdue,
		ses.phase == phaseReady && (ses.silence() >= ses.silenceLimit() || len(ses.renewals) > maxRenewals):
		ses.c.emit(Disconnect{Stream: ses.stream})
		ses.dropStream(errs.E("stream", errs.Timeout, "server does not answer", nil), "")
	case ses.phase == phaseReady &&
		(ses.c.now >= ses.renewAt || ses.silence() >= ses.probeAfter() && len(ses.renewals) == 0):
		ses.renew()
	}
	if ses.id != 0 && ses.phase != phaseEnded && !ses.expiryWarned && ses.c.now > ses.validUntil {
		ses.expiryWarned = true
		ses.c.emitNotice(ses.state(), errs.E("session.renew", errs.Timeout, "", nil),
			"session not renewed in time: the servers may end it and unpublished data would be lost")
	}
}

// probeAfter returns how long a stream with outstanding replies may be silent before it is probed with a Renew: 1 s.
func (ses *session) probeAfter() Time { return ses.renewEvery() / 5 }

// silenceLimit returns how long such a stream may be silent before it is abandoned: 5 to 6.25 s, by
// session, so that mounts do not all reconnect at once. That still leaves time to save the session.
// A shorter limit would only add to the load of a slow leader. If the leader has failed, another
// server names its successor, and the adapter ends the stream at once.
func (ses *session) silenceLimit() Time {
	return ses.renewEvery() + ses.renewEvery()*Time(ses.id%16)/60
}

// silence returns how long the stream has been silent while a reply was
// outstanding.
func (ses *session) silence() Time {
	if ses.awaitingSince == 0 {
		return 0
	}
	return ses.c.now - max(ses.lastFrameAt, ses.awaitingSince)
}

// updateAwaiting records whether a reply is outstanding. SetLock does not
// count, because it may wait for a lock indefinitely.
func (ses *session) updateAwaiting() {
	awaiting := ses.phase == phaseReady && (len(ses.renewals) > 0 || ses.c.log.sent > ses.c.log.acked)
	if ses.phase == phaseReady && !awaiting {
		ses.c.ops.inFlight.Scan(func(_ meta.OpID, o *op) bool {
			awaiting = o.body.Kind() != meta.KindSetLock
			return !awaiting
		})
	}
	switch {
	case !awaiting:
		ses.awaitingSince = 0
	case ses.awaitingSince == 0:
		ses.awaitingSince = ses.c.now
	}
}

func (ses *session) timers(want func(Time)) {
	switch ses.phase {
	case phaseOpening:
		want(ses.helloAt + ses.welcomeWait)
	case phaseReady:
		want(ses.renewAt)
		if ses.awaitingSince != 0 {
			wait := ses.silenceLimit()
			if len(ses.renewals) == 0 {
				wait = ses.probeAfter()
			}
			want(max(ses.lastFrameAt, ses.awaitingSince) + wait)
		}
	}
	if ses.id != 0 && !ses.expiryWarned && ses.phase != phaseEnded {
		want(ses.validUntil + 1)
	}
}

// onEvicted handles the end of the session or the refusal of Open.
func (c *Client) onEvicted(e *errs.Error) {
	s := &c.ses
	if e == nil {
		e = errs.E("session", errs.Expired, "", nil)
	}
	c.emit(Disconnect{Stream: s.stream})
	if e.Kind == errs.IO && c.wb.losses.count == 0 { // the servers have lost what this client has seen
		c.wb.losses.add(1, e)
	}
	if s.id == 0 {
		if e.Kind == errs.Expired && s.opens > 1 {
			// An earlier Open with this nonce created a session that expired
			// before its Welcome arrived. That session was never used, so open
			// a new one.
			c.ses.newNonce()
			c.ses.dropStream(e, "")
			return
		}
		c.terminate(e)
		return
	}
	if s.closeSent {
		if !c.onQuiesceClosed(e) {
			c.terminate(nil)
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

// loseSession drops the work that only the ended session could have completed.
// Reads, and operations that were never sent, continue in the next session.
func (c *Client) loseSession(cause *errs.Error) {
	err := errs.E("session", errs.IO, "session expired; unpublished data is lost", cause)
	c.journal.failuresChanged = true
	c.databases.onSessionLost(err)
	lostOps := c.leases.onSessionLost(err)
	c.wb.abandonAllUploads()
	c.wb.late = lateCopies{}
	c.ops.acks, c.ops.ackAt = nil, 0
	lostFiles := 0
	var files []*file
	c.wb.files.Scan(func(_ meta.Ino, f *file) bool { files = append(files, f); return true })
	for _, f := range files {
		c.wb.restartServerWrite(f)
		if c.wb.dropData(f, err) {
			lostFiles++
		}
	}
	var mutations []*op
	c.ops.inFlight.Scan(func(_ meta.OpID, o *op) bool {
		if !o.read {
			mutations = append(mutations, o)
		}
		return true
	})
	for _, o := range mutations {
		c.ops.inFlight.Delete(o.id)
		c.ops.mutationsInFlight--
		o.done(nil, errs.E("session", errs.IO, "session expired; the outcome is unknown", cause))
		c.emit(OpGone{o.id})
	}
	for _, f := range files {
		c.wb.startNextServerWrite(f)
		c.wb.removeIfUnused(f)
	}
	c.wb.losses.add(lostOps.records+lostFiles, err)
	c.stats.Lost += uint64(lostOps.records + lostFiles)
	if lostOps.records > 0 {
		c.emitNotice(StateConnecting, err,
			fmt.Sprintf("%d operations in %d directories are lost", lostOps.records, lostOps.dirs))
	}
	if lostFiles > 0 {
		c.emitNotice(StateConnecting, err, fmt.Sprintf("unpublished data of %d files is lost", lostFiles))
	}
	if c.shutdown != nil && c.shutdownErr == nil && lostFiles+lostOps.records > 0 {
		c.shutdownErr = err
	}
}

// terminate makes the client fail all requests from now on, after a Shutdown (e
// is nil) or a refused Open.
func (c *Client) terminate(e *errs.Error) {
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
	c.emitNotice(StateEnded, e, text)
}

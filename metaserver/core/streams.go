package core

import (
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

const (
	// maxUnanswered bounds the unanswered reads and renewals of a stream, because each uses
	// memory until it is confirmed. It is far above what a correct client sends.
	maxUnanswered = 16 * meta.OpWindow
	// maxLockWaits is how many lock requests of a stream do not count against maxUnanswered.
	maxLockWaits = 1 << 17
	// maxHeldBytes bounds the frames of a held stream. A client that sends more has to reconnect.
	maxHeldBytes = 64 << 20
)

// stream is one connection of a client. A session outlives its streams.
type stream struct {
	id             StreamID
	drive          meta.DriveID   // see meta.HeaderDrive
	refreshesMaps  bool           // see meta.HeaderRefreshesMaps
	reportsUse     bool           // see meta.HeaderReportsUse
	reportsLocks   bool           // see meta.HeaderReportsLocks
	keepsProofs    bool           // see meta.HeaderKeepsProofs
	accessLeases   bool           // see meta.HeaderAccessLeases
	contendedFiles bool           // see meta.HeaderContendedFiles
	takesBlanket   bool           // see meta.HeaderBlanketLease
	keyless        bool           // see StreamOpened
	resumes        meta.SessionID // of its Resume
	greeted        bool           // an Open or Resume has been received
	session        *session       // set from Welcome until the stream is closed
	closed         bool
	replays        bool // it has no client: see logReplayer
	unanswered     int  // reads and renewals

	// A client sends its Reclaim frames right after Resume, without waiting for Welcome.
	// early buffers them, and earlyClaims counts their pins and leases.
	early       []meta.Frame
	earlyClaims int

	// answered lists the mutations whose replies were sent on this stream and have not been
	// acknowledged. After a Resume the client repeats its mutations in flight, and a
	// repetition can cross the reply.
	answered map[meta.OpID]bool

	// While a stream is held, all its frames but renewals wait in heldFrames.
	held       bool
	heldFrames []heldFrame
	heldBytes  int
	claimCheck *claimCheck // it is held for this
	awaitsLog  bool        // it is held for maxRecordsInFlight

	setLocks   map[meta.OpID]*lockRequest  // unanswered SetLock requests
	lockOrder  map[meta.Ino][]*lockRequest // see lockServer.startInOrder
	watches    map[meta.Ino]*sizeWatch     // nil until the client has sent a Watch
	timeSlices *meta.TimeSlices            // nil unless the client has sent one

	takesDriveLease bool   // the client has sent meta.Upgraded
	logWindow       uint32 // of the last LogWindow frame
}

type heldFrame struct {
	meta.Frame
	size int
}

// deferredFrames are frames of a stream that had to wait, and can be handled now.
type deferredFrames struct {
	stream *stream
	frames []meta.Frame
}

// streamTable owns the open streams. Unlike the other state, they exist on followers too.
type streamTable struct {
	*env
	sessions *sessionTable
	watchers *watchers

	byID     map[StreamID]*stream
	leader   LostLeadership // where clients are redirected
	released []*stream      // their held frames are handled at the end of the step
}

func (t *streamTable) add(ev StreamOpened) {
	t.byID[ev.Stream] = &stream{
		id: ev.Stream, refreshesMaps: ev.RefreshesMaps, reportsUse: ev.ReportsUse, keepsProofs: ev.KeepsProofs, keyless: ev.Keyless,
		accessLeases: ev.AccessLeases, contendedFiles: ev.ContendedFiles, takesBlanket: ev.BlanketLease,
		reportsLocks: ev.ReportsLocks, drive: ev.Drive, answered: map[meta.OpID]bool{},
	}
}

// postpone keeps a frame of a held stream.
func (t *streamTable) postpone(st *stream, f meta.Frame) {
	size := 64 + len(meta.EncodeFrame(nil, f))
	st.heldFrames, st.heldBytes = append(st.heldFrames, heldFrame{f, size}), st.heldBytes+size
	if st.heldBytes > maxHeldBytes {
		t.close(st)
	}
}

// release ends the hold of a stream.
func (t *streamTable) release(st *stream) {
	st.held = false
	t.released = append(t.released, st)
}

// nextReleased returns the next frame that no longer has to wait, or nil.
func (t *streamTable) nextReleased() (*stream, meta.Frame) {
	for ; len(t.released) > 0; t.released = t.released[1:] {
		if st := t.released[0]; !st.held && !st.closed && len(st.heldFrames) > 0 {
			f := st.heldFrames[0]
			st.heldFrames[0] = heldFrame{}
			st.heldFrames, st.heldBytes = st.heldFrames[1:], st.heldBytes-f.size
			return st, f.Frame
		}
	}
	return nil, nil
}

// remove forgets a stream, with its blocked lock requests and its watches. Its session
// keeps all leases and locks, because the client's kernel may still be using them.
func (t *streamTable) remove(st *stream) {
	if st.closed {
		return
	}
	st.closed = true
	delete(t.byID, st.id)
	se := st.session
	if se == nil {
		return
	}
	se.drive.locks.dropRequests(st)
	t.watchers.dropWatches(st)
	if se.stream == st {
		se.stream = nil
	}
	st.session = nil
}

// close ends a stream after the frames that were sent before.
func (t *streamTable) close(st *stream) {
	t.emit(CloseStream{st.id})
	t.remove(st)
}

// redirect tells a client where the leader is, and closes its stream.
func (t *streamTable) redirect(st *stream) {
	t.send(st, &meta.NotLeader{Leader: t.leader.Leader, Address: t.leader.Address})
	t.close(st)
}

func (t *streamTable) redirectAll() {
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		t.redirect(t.byID[id])
	}
}

// evict closes a stream and its session, and tells the client why.
func (t *streamTable) evict(st *stream, err error) {
	e, ok := err.(*errs.Error)
	if !ok {
		e = errs.E("session", errs.Other, "", err)
	}
	if st.session != nil {
		t.sessions.closeBecause(st.session, "session ended: "+e.Error())
	}
	t.send(st, &meta.Evicted{Err: e})
	t.close(st)
}

// admitRequest counts a read or renewal as unanswered. If there are too many, it evicts
// the client and returns false.
func (t *streamTable) admitRequest(st *stream) bool {
	if st.unanswered-min(len(st.setLocks), maxLockWaits) >= maxUnanswered {
		t.evict(st, protocolError("too many reads without an answer"))
		return false
	}
	st.unanswered++
	return true
}

// holdsTooMuch reports whether the stream's session takes more memory than that of any correct client.
func (st *stream) holdsTooMuch() bool {
	se, claims := st.session, &st.session.claims
	claimed := len(claims.leases) + len(claims.locks) + len(claims.proofs) + len(claims.localLocks)
	return len(se.leases.inodes)+len(se.pins.counts)+len(st.watches)+claimed > maxEarlyClaims
}

func protocolError(msg string) error { return errs.E("session.frame", errs.Invalid, msg, nil) }

package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// The kernel splits a long append into pieces, and keeps the file locked meanwhile. No other mount may
// append between them either (rule C16). If the pieces are buffered, the mount holds back the recalls of
// the file. If they are synchronous, it has the leader keep the file latched.

const (
	// maxLongAppend is how much of an append other mounts wait for.
	maxLongAppend = 64 << 20
	// pieceTimeout is how long they wait for a writer that does not send its next piece.
	pieceTimeout = Time(2e9)
)

// longAppends tracks the appends of which more pieces are expected.
type longAppends struct {
	c         *Client
	announces bool // the servers know meta.LongAppend
	open      []*longAppend
	held      []*meta.Recall // oldest first
	reported  uint64         // leases.progress at the last Renew
}

type longAppend struct {
	ino      meta.Ino
	atServer bool
	bytes    int
	piece    *request // the latest
	isLast   bool     // no piece follows it
	deadline Time     // for the next piece; 0 until the latest is answered
}

func (la *longAppends) find(ino meta.Ino) *longAppend {
	if i := slices.IndexFunc(la.open, func(a *longAppend) bool { return a.ino == ino }); i >= 0 {
		return la.open[i]
	}
	return nil
}

// isBuffering reports whether a long append relies on the file's write lease.
func (la *longAppends) isBuffering(ino meta.Ino) bool {
	a := la.find(ino)
	return a != nil && !a.atServer
}

// track records a write if it starts or continues a long append, and returns that or nil.
func (la *longAppends) track(r *request) *longAppend {
	w := r.write
	a := la.find(w.Ino)
	if !w.Append || a == nil && w.Following == 0 {
		return nil
	}
	if a == nil {
		a = &longAppend{ino: w.Ino}
		la.open = append(la.open, a)
	}
	if a.piece != r {
		a.bytes += len(w.Data)
		a.piece, a.deadline, a.isLast = r, 0, w.Following == 0 || a.bytes >= maxLongAppend
	}
	return a
}

// mayBuffer is called for a write that could be buffered. It refuses a first piece if the lease or the
// credit would not last for the others, and any piece that follows a synchronous one.
func (la *longAppends) mayBuffer(r *request) bool {
	c, w := la.c, r.write
	a := la.track(r)
	if a == nil {
		return true
	}
	if a.bytes == len(w.Data) && la.announces {
		enough := c.credit.unlimited || c.credit.bytes >= uint64(a.bytes)+min(w.Following, maxLongAppend)
		return enough && c.leases.usableLeaseOf(w.Ino) == meta.LeaseWrite
	}
	return !a.atServer
}

// noteServerWrite is called for a write that the servers will execute.
func (la *longAppends) noteServerWrite(r *request) {
	if a := la.track(r); a != nil {
		a.atServer = true
	}
}

// announce tells the leader about a synchronous append. Each piece repeats that, because the leader may be new.
func (la *longAppends) announce(a *longAppend, done bool) {
	if a != nil && a.atServer && la.announces && la.c.ses.phase == phaseReady {
		la.c.send(&meta.LongAppend{Ino: a.ino, Done: done})
	}
}

// declare announces the open appends on a new stream, before their pieces are sent again.
func (la *longAppends) declare() {
	for _, a := range la.open {
		la.announce(a, false)
	}
}

// startRecall starts a recall, unless it must wait for an append, or for an earlier recall of one of its inodes.
func (la *longAppends) startRecall(f *meta.Recall) {
	waits := func(it meta.RecallItem) bool {
		return it.Mode != meta.RecallQuery && la.isBuffering(it.Ino) || slices.ContainsFunc(la.held, func(h *meta.Recall) bool {
			return slices.ContainsFunc(h.Items, func(earlier meta.RecallItem) bool { return earlier.Ino == it.Ino })
		})
	}
	if slices.ContainsFunc(f.Items, waits) {
		la.held = append(la.held, f)
	} else {
		la.c.onRecall(f)
	}
}

// advance ends the appends that are complete or abandoned, and starts the recalls that waited for them.
func (la *longAppends) advance() {
	la.open = slices.DeleteFunc(la.open, func(a *longAppend) bool {
		if !a.piece.done {
			return false
		}
		if a.deadline == 0 {
			a.deadline = la.c.now + pieceTimeout
		}
		f, ok := la.c.wb.files.Get(a.ino)
		if !a.isLast && la.c.now < a.deadline && ok && f.handles > 0 {
			return false
		}
		la.announce(a, true)
		return true
	})
	held := la.held
	la.held = nil
	for _, f := range held {
		la.startRecall(f)
	}
}

func (la *longAppends) timers(want func(Time)) {
	for _, a := range la.open {
		if a.piece.done {
			want(max(a.deadline, la.c.now+1))
		}
	}
}

// recallsWithProgress is Client.recallsWithProgress for the recalls that are held back.
func (la *longAppends) recallsWithProgress() (ids []uint64) {
	if la.reported != la.c.leases.progress {
		la.reported = la.c.leases.progress
		for _, f := range la.held {
			ids = append(ids, f.ID)
		}
	}
	return ids
}

package writelog

import "agentdrive/chunkserver/chunk"

// Limits bound a log, in bytes. A flush that would exceed one syncs the file instead.
type Limits struct {
	Record   int
	Unfolded int
}

// DefaultLimits keep large writes from being stored twice, and a recovery short.
var DefaultLimits = Limits{Record: 1 << 20, Unfolded: 32 << 20}

// maxRecords closes a log well before its record numbers run out.
const maxRecords = 1 << 31

// Phase is the state of a log, as its writer knows it.
type Phase uint8

// Phases of a log.
const (
	Closed Phase = iota
	Opening
	Open
	Closing // it takes no more records, and the next flush closes it
)

// Writer decides how the flushes of a volume's holder become durable. The caller also applies
// every change to the file's write cache, and a fold's sync must cover all that were added before it.
//
// The caller runs one flush at a time: an append or, failing that, a fold that began with
// BeginFlush. It also runs one fold at a time, and does not call BeginOpen during one.
type Writer struct {
	Limits Limits

	// Changes are numbered from 1.
	changes  uint64 // the last one
	durable  uint64 // all up to this one survive a crash
	base     uint64 // pending has those after this one, unless overflow is set
	pending  []byte
	overflow bool
	spare    []byte // memory of the last record

	phase   Phase
	members []chunk.ServerID
	folded  chunk.LogPosition // the metadata servers will replay nothing up to here
	acked   chunk.LogPosition // every member has the records up to here
	sent    chunk.LogPosition // a member may have the records up to here

	ackedBytes, foldedBytes int
}

// Inherit continues after a writer of the same session that died with changes in the write
// cache. last is the latest log that it opened, tried to open, or closed at.
func (w *Writer) Inherit(last chunk.LogPosition, closed bool) {
	w.changes, w.base = 1, 1
	w.folded, w.acked, w.sent = last, last, last
	if !closed {
		w.phase, w.sent = Closing, last.NextLog()-1
	}
}

// Phase returns the state of the log.
func (w *Writer) Phase() Phase { return w.phase }

// Unfolded reports whether a recovery might replay a record.
func (w *Writer) Unfolded() bool { return w.sent > w.folded }

// Add notes a change. It does not retain c.Data.
func (w *Writer) Add(c Change) {
	w.changes++
	w.overflow = w.overflow || len(w.pending)+changeHeader+len(c.Data) >= w.Limits.Record
	if !w.overflow {
		w.pending = appendChange(w.pending, c)
	}
}

// LastChange returns the number of the change that a flush which starts now must wait for.
func (w *Writer) LastChange() uint64 { return w.changes }

// IsDurable reports whether a change and all before it survive a crash.
func (w *Writer) IsDurable(change uint64) bool { return change <= w.durable }

// Overflowed reports whether the changes since the last flush are too large for a record.
func (w *Writer) Overflowed() bool { return w.overflow }

// fitsRecord reports whether one record can make all changes durable.
func (w *Writer) fitsRecord() bool { return !w.overflow && len(w.pending) > 0 && w.base == w.durable }

// Append is a record to store on all members.
type Append struct {
	Position chunk.LogPosition
	Members  []chunk.ServerID
	Record   []byte // valid until EndAppend
}

// BeginAppend starts a flush through the log, if that is possible.
func (w *Writer) BeginAppend() (Append, bool) {
	if w.phase != Open || !w.fitsRecord() || w.ackedBytes-w.foldedBytes+len(w.pending) > w.Limits.Unfolded {
		return Append{}, false
	}
	w.sent, w.base = w.acked+1, w.changes
	w.pending, w.spare = w.spare[:0], w.pending
	return Append{w.sent, w.members, w.spare}, true
}

// EndAppend says whether every member has stored the record. If not, it may still reach
// some, so the log must be closed before another flush returns.
func (w *Writer) EndAppend(stored bool) {
	if stored {
		w.acked, w.durable = w.sent, w.base
		w.ackedBytes += len(w.spare)
	}
	if !stored || w.acked.Record() >= maxRecords {
		w.Close()
	}
}

// Close makes the next flush close the log.
func (w *Writer) Close() {
	if w.phase == Open {
		w.phase = Closing
	}
}

// Fold moves changes from the log to the file. The caller syncs the file, then advances
// the descriptor to Position unless that is 0, and then calls EndFold. It may give up at any step.
type Fold struct {
	Position chunk.LogPosition

	changes uint64 // that it makes durable
	bytes   int
}

// Closes reports whether the fold closes the log.
func (f Fold) Closes() bool { return f.Position != 0 && f.Position.Record() == 0 }

// BeginFold starts a fold beside which appends go on.
func (w *Writer) BeginFold() Fold {
	f := Fold{bytes: w.ackedBytes}
	if w.acked > w.folded {
		f.Position = w.acked
	}
	return f
}

// BeginFlush starts a flush through the file. It folds the whole log, because a replay
// would put older data over the changes of this flush.
func (w *Writer) BeginFlush() Fold {
	f := w.BeginFold()
	if w.phase == Closing {
		f.Position = w.acked.NextLog()
	}
	f.changes, w.base = w.changes, w.changes
	w.pending, w.overflow = w.pending[:0], false
	return f
}

// EndFold completes a fold.
func (w *Writer) EndFold(f Fold) {
	w.durable, w.folded, w.foldedBytes = max(w.durable, f.changes), max(w.folded, f.Position), f.bytes
	if f.Closes() {
		w.phase, w.acked = Closed, f.Position
	}
}

// BeginOpen returns the start of a new log, which the caller asks the metadata servers to
// open. The phase must be Closed. Flushes go through the file meanwhile.
func (w *Writer) BeginOpen() chunk.LogPosition {
	w.phase, w.acked = Opening, w.acked.NextLog()
	w.folded = w.acked
	return w.acked
}

// EndOpen takes the members of the new log, which are none if it was refused. Without an
// answer the log may be open, and has to be closed.
func (w *Writer) EndOpen(members []chunk.ServerID, answered bool) {
	switch {
	case w.phase != Opening: // the session has ended
	case !answered:
		w.phase = Closing
	case len(members) == 0:
		w.phase = Closed
	default:
		w.phase, w.members = Open, members
	}
}

// SessionEnded reports whether the volume can go on in another session. It cannot if the
// recovery replays a record: that may undo later changes, which the holder has acknowledged.
func (w *Writer) SessionEnded() (usable bool) {
	if w.Unfolded() {
		return false
	}
	w.phase = Closed
	return true
}

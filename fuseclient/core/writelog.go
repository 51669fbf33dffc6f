package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// maxAppend bounds the records of one AppendWriteLog, by recordBytes.
const maxAppend = 60 << 10

// AppendWriteLog copies records to the session's write log on the chunk servers, which is faster
// than committing them. They are still sent to the leader as usual, and if the session ends before
// that, the leader replays the copies. One append is in flight. Answer: WriteLogAppended.
type AppendWriteLog struct {
	Session meta.SessionID
	Log     *meta.Log
}

// WriteLogAppended answers AppendWriteLog. Stored is false if there is no write log, or it has failed.
type WriteLogAppended struct {
	Session meta.SessionID
	Stored  bool
}

// SyncLog is a request that is answered when the records that are in the write log so far are committed.
type SyncLog struct{}

func (AppendWriteLog) effect()  {}
func (WriteLogAppended) event() {}

// writeLog answers fsync as soon as its records are in the write log (rule C12).
type writeLog struct {
	c       *Client
	enabled bool
}

// logCopies says which records of an opLog are in the write log.
type logCopies struct {
	stored  uint64 // the records up to here are in the write log, or committed
	sending uint64 // the last record of the append in flight, or 0
	wanted  uint64 // the last record that a request waits for
}

// afterStored calls fn when the changes of an inode so far survive a crash, or are lost.
func (w *writeLog) afterStored(ino meta.Ino, r *request, fn func(error)) {
	wb, lg := &w.c.wb, &w.c.log
	f, hasFile := wb.files.Get(ino)
	if hasFile {
		wb.startUrgentPublish(f)
	}
	seq := wb.logBufferedData(ino)
	if seq == 0 || !w.takes(seq) || hasFile && w.c.watch.mayAnnounce(f) {
		wb.afterPublish(ino, r, fn)
		return
	}
	lg.copies.wanted = max(lg.copies.wanted, seq)
	lg.waiters = append(lg.waiters, logWaiter{seq: seq, req: r, fn: fn, copySuffices: true})
	if seq <= lg.copies.stored {
		lg.wakeWaiters(nil)
	}
}

// missing returns the records up to seq that are neither committed nor in the write log.
func (w *writeLog) missing(seq uint64) []*record {
	lg := &w.c.log
	from := max(lg.copies.stored, lg.acked)
	return lg.recs[from-lg.acked : max(seq, from)-lg.acked]
}

// takes reports whether one append can store the log up to seq. Only the leader can check blocks.
func (w *writeLog) takes(seq uint64) bool {
	if !w.enabled || w.c.log.refused || !w.c.ses.leasesValid() {
		return false
	}
	if lg := &w.c.log; lg.window > 0 && seq > lg.acked+lg.window {
		return false // the leader is pacing this mount
	}
	size := 0
	return !slices.ContainsFunc(w.missing(seq), func(r *record) bool {
		size += r.bytes
		write, isWrite := r.op.(*meta.Write)
		return !r.ready || size > maxAppend || isWrite && len(write.Blocks) > 0
	})
}

// sendWanted starts the append that the waiting requests share.
func (w *writeLog) sendWanted() {
	lg := &w.c.log
	records := w.missing(lg.copies.wanted)
	if lg.copies.sending != 0 || len(records) == 0 {
		return
	}
	frame := &meta.Log{First: records[0].seq}
	for _, r := range records {
		frame.Records = append(frame.Records, meta.LogRecord{Now: r.timestamp, Op: r.op})
	}
	lg.copies.sending = lg.copies.wanted
	w.c.emit(AppendWriteLog{w.c.Session().Session, frame})
}

func (w *writeLog) onAppended(ev WriteLogAppended) {
	lg := &w.c.log
	switch {
	case ev.Session != w.c.Session().Session || lg.copies.sending == 0:
		return
	case ev.Stored:
		lg.copies.stored = lg.copies.sending
	default:
		lg.flushTo, lg.copies.wanted = max(lg.flushTo, lg.copies.wanted), 0
	}
	lg.copies.sending = 0
	lg.wakeWaiters(nil)
}

package tenants

import (
	"math"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// The allowance is more than a correct mount can have buffered.
const (
	allowedOps   = 1 << 16
	allowedBytes = 1 << 30
	// minUpload is what the smallest block counts as.
	minUpload = 4 << 10
)

// excess is work that a drive's limits did not delay.
type excess struct{ ops, bytes float64 }

func (e excess) plus(n excess) excess { return excess{e.ops + n.ops, e.bytes + n.bytes} }

func (e excess) tooMuch() bool { return e.ops > allowedOps || e.bytes > allowedBytes }

// overdraft bounds what the untrusted sessions of a drive get past its limits: uploads, and whatever
// recalls and unmounts force through for free. It is paid off at the limit of operations, and
// at twice that of bandwidth, since the uploads of correct mounts take half.
//
// While it exceeds the allowance, their operations wait. Each session that was open before may still
// use an allowance of its own, so that it can flush whatever another session has done.
type overdraft struct {
	rate   excess
	owed   excess
	at     time.Duration             // of owed
	newest meta.SessionID            // that was attached within the allowance
	used   map[meta.SessionID]excess // since the allowance was exceeded
}

func (o *overdraft) reset(l meta.Limits) {
	*o = overdraft{rate: excess{float64(l.MaxOps), 2 * float64(l.MaxBandwidth)}, newest: o.newest}
}

// exceeded brings the overdraft up to date.
func (o *overdraft) exceeded(now time.Duration) bool {
	seconds := (now - o.at).Seconds()
	o.owed, o.at = excess{max(o.owed.ops-o.rate.ops*seconds, 0), max(o.owed.bytes-o.rate.bytes*seconds, 0)}, now
	if !o.owed.tooMuch() {
		o.used = nil
	}
	return o.owed.tooMuch()
}

// add counts the work of a session, as far as the drive has a limit for it.
func (o *overdraft) add(now time.Duration, session meta.SessionID, n excess) {
	if o.rate.ops == 0 {
		n.ops = 0
	}
	if o.rate.bytes == 0 {
		n.bytes = 0
	}
	if o.exceeded(now) {
		if o.used == nil {
			o.used = map[meta.SessionID]excess{}
		}
		o.used[session] = o.used[session].plus(n)
	}
	o.owed = o.owed.plus(n)
}

// cutsOff reports whether nothing exempts a session from the limits.
func (o *overdraft) cutsOff(now time.Duration, session meta.SessionID) bool {
	return o.exceeded(now) && (session > o.newest || o.used[session].tooMuch())
}

// readyAt returns when the overdraft is within the allowance, or an earlier time to ask again.
func (o *overdraft) readyAt(now time.Duration) time.Duration {
	if !o.exceeded(now) {
		return 0
	}
	seconds := max((o.owed.ops-allowedOps)/max(o.rate.ops, 1), (o.owed.bytes-allowedBytes)/max(o.rate.bytes, 1))
	return now + time.Duration(min(seconds, time.Hour.Seconds())*float64(time.Second)) + time.Millisecond
}

// noteSessions gives the drive's mounts an allowance, unless the overdraft exceeds its own.
func (d *drive) noteSessions(now time.Duration) {
	if !d.overdraft.exceeded(now) {
		for _, m := range d.mounts {
			d.overdraft.newest = max(d.overdraft.newest, m.Session)
		}
	}
}

// overdraw is overdraft.add for a drive whose mounts may have been attached while it was exceeded.
func (d *drive) overdraw(now time.Duration, session meta.SessionID, n excess) {
	if n != (excess{}) {
		d.noteSessions(now)
		d.overdraft.add(now, session, n)
	}
}

// CountUploads takes in a chunk server's report. A block has the given number of copies.
func (s *Scheduler) CountUploads(now time.Duration, blocks []chunk.Info, copies int) {
	for _, b := range blocks {
		if d := s.drives[meta.DriveID(b.Owner.Drive)]; d != nil && d.limits.MaxBandwidth > 0 {
			d.overdraw(now, meta.SessionID(b.Owner.Session), excess{bytes: float64(max(b.Len, minUpload)) / float64(max(copies, 1))})
		}
	}
}

// Pauses lists the sessions that may store no blocks, and reports whether any drive is in use.
func (s *Scheduler) Pauses(now time.Duration) (list []chunk.Pause, inUse bool) {
	for id, d := range s.drives {
		o := &d.overdraft
		if !o.exceeded(now) {
			continue
		}
		list = append(list, chunk.Pause{Drive: uint64(id), First: uint64(o.newest) + 1, Last: math.MaxUint64})
		for session, used := range o.used {
			if used.tooMuch() {
				list = append(list, chunk.Pause{Drive: uint64(id), First: uint64(session), Last: uint64(session)})
			}
		}
	}
	return list, len(s.drives) > 0
}

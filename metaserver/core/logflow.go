package core

import (
	"maps"

	"agentdrive/metaserver/meta"
)

// A few mounts together can log faster than a group applies. Each would then queue half a
// second of work, and every fsync, recall and snapshot of the group would wait behind it.
// So the busy sessions share a budget of records in flight: equally by drive, and then by session.

const (
	defaultLogBudget = 384
	// minBusySessions leaves one or two mounts their full bursts.
	minBusySessions = 3
	// maxShares bounds how far the budget is divided. A session with one such share in flight is busy.
	maxShares = 16
)

// logFlow is the flow control of the sessions' logs.
type logFlow struct {
	*env
	busyAt   map[meta.DriveID]map[meta.SessionID]Time
	expireAt Time
}

// busyWindow is how long a session counts as busy, at least: 500 ms.
func (f *logFlow) busyWindow() Time { return f.cfg.TTL / 30 }

func (f *logFlow) isCrowded() bool {
	busy := 0
	for _, sessions := range f.busyAt { // the order does not matter
		if busy += len(sessions); busy >= minBusySessions {
			return true
		}
	}
	return false
}

// update is called when a session has sent records. It sends the session's window if that has changed.
func (f *logFlow) update(st *stream) {
	if f.now >= f.expireAt {
		maps.DeleteFunc(f.busyAt, func(_ meta.DriveID, sessions map[meta.SessionID]Time) bool {
			maps.DeleteFunc(sessions, func(_ meta.SessionID, at Time) bool { return f.now-at > f.busyWindow() })
			return len(sessions) == 0
		})
		f.expireAt = f.now + f.busyWindow()
	}
	se, minShare := st.session, max(f.cfg.LogBudget/maxShares, 1)
	if se.log.received-se.LastLogSeq >= uint64(minShare) {
		if f.busyAt[se.Drive] == nil {
			f.busyAt[se.Drive] = map[meta.SessionID]Time{}
		}
		f.busyAt[se.Drive][se.ID] = f.now
	}
	var window uint32
	if f.isCrowded() {
		window = uint32(max(f.cfg.LogBudget/len(f.busyAt)/max(len(f.busyAt[se.Drive]), 1), minShare))
	}
	if window != st.logWindow && se.usesTimeSlices() {
		st.logWindow = window
		f.send(st, &meta.LogWindow{Records: window})
	}
}

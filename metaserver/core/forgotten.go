package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A kernel forgets a removed file at once unless it is open, so a client usually knows that before it sends
// the removal (meta.LogRecord.Forgotten). If no other session pins the inode either, the record deletes it
// without the two steps of an orphan (rule S6).
//
// No other session may gain a pin before the record is applied. A request that arrives from now on cannot:
// the client has the write lease on the directory, so the request waits for the client's log. But an earlier
// request may be past that wait, and still find the name. So the other sessions must have no request in progress.

// confirmForgotten returns the records of the stream's session, with Forgotten cleared where another
// session may need the inode. It does not change its argument.
func (st *stream) confirmForgotten(records []meta.LogRecord) []meta.LogRecord {
	if !slices.ContainsFunc(records, func(r meta.LogRecord) bool { return r.Forgotten != 0 }) {
		return records
	}
	se := st.session
	others := slices.DeleteFunc(slices.Clone(se.drive.sessions), func(other *session) bool { return other == se })
	pinsAreFinal := se.drive.version >= meta.GateForgottenPins && !st.replays && se.leasesKnown && !slices.ContainsFunc(others, (*session).mayGainPins)
	records = slices.Clone(records)
	for i := range records {
		r := &records[i]
		if r.Forgotten != 0 && (!pinsAreFinal || slices.ContainsFunc(others, func(other *session) bool { return other.mayPin(r.Forgotten) })) {
			r.Forgotten = 0
		}
	}
	return records
}

// mayGainPins reports whether the session may have pins that the leader does not know yet, or get one from a request in progress.
func (se *session) mayGainPins() bool {
	return !se.reclaimed || len(se.ops.inFlight) > 0 || se.stream != nil && se.stream.unanswered > 0
}

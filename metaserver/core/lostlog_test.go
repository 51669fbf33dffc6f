package core

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A session is not evicted for records that follow a batch which the leader lost.
func TestLogBehindALostEntry(t *testing.T) {
	w, d, _ := two(t, "")
	first := groupOf(w, 1)
	w.call(1, 1, wantWrite(d))
	w.hold = holdPropose
	w.frame(1, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(d, "x", first))}})
	w.frame(1, &meta.Log{First: 2, Records: []meta.LogRecord{record(logMake(d, "y", first+1))}})
	lost := w.queue[0].(Propose)
	w.queue = w.queue[1:]
	w.step(Applied{Token: lost.Token, Err: errs.E("", errs.Unavailable, "", nil)})
	take[*meta.NotLeader](w, 1)
	w.resume(1, 11, meta.Grant{Ino: d, Kind: meta.LeaseWrite})
	w.release()
	w.nothing(11)
	w.frame(11, &meta.Log{First: 1, Records: []meta.LogRecord{record(logMake(d, "x", first)), record(logMake(d, "y", first+1))}})
	if a := take[*meta.LogAck](w, 11); a.Refused || a.Seq != 2 {
		t.Fatalf("%+v", a)
	}
	w.frame(11, &meta.Log{First: 4})
	take[*meta.Evicted](w, 11)
}

package history

import (
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// A record of the newest interval may still change: a further write to its file joins the record, and moves it
// past the records of other files. Its ID would then mean a later state. So from meta.ClusterV6 the leader
// seals that interval before it lists the log, and a listing has only records that can no longer change.

// IsOpen reports whether the newest interval has records that may still change.
func (t *Timeline) IsOpen() bool { return t.Records > 0 && !t.Sealed }

// Seal makes the next change start a new interval, so that the history keeps the drive's present state.
func (t *Timeline) Seal(tx kv.Tx) {
	if t.IsOpen() {
		t.Sealed = true
		t.save(tx)
	}
}

// ReadSealed is Read for the log as it was before the open interval, if there is such an interval.
func (t *Timeline) ReadSealed(v kv.View, call *meta.TimelineCall) (*meta.TimelineReply, error) {
	if t.IsOpen() {
		return t.readBefore(v, call, t.Next-uint64(t.Records))
	}
	return t.Read(v, call)
}

// supersededFrom returns the older records that the records from a position on have superseded.
func (t *Timeline) supersededFrom(v kv.View, position uint64) (map[uint64]bool, error) {
	positions := map[uint64]bool{}
	for number := position / pageRecords; position < t.Next && number*pageRecords < t.Next; number++ {
		p, err := t.loadPage(v, number)
		if err != nil {
			return nil, err
		}
		for _, r := range p.records {
			if r.position >= position && r.Op == meta.Written && r.Continues != 0 {
				positions[r.Continues] = true
			}
		}
	}
	return positions, nil
}

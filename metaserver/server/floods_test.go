package server

import (
	"testing"
	"time"

	"agentdrive/metaserver/internal/tenants"
	"agentdrive/metaserver/meta"
)

func TestFloodReachesOnlyOtherGroups(t *testing.T) {
	w := newWorld(t)
	victim := w.srv.replicas.get(1)
	victim.gate.with(func(s *tenants.Scheduler) {
		now := victim.gate.now() + tenants.SampleInterval
		s.Attach(now, 1, tenants.Mount{Session: 1, Drive: 1})
		for seq := uint64(1); seq <= 30; seq++ { // only steady commits count
			now += 10 * time.Millisecond
			s.Receive(now, 1, &meta.Log{First: seq, Records: []meta.LogRecord{{Op: &meta.SetAttr{}}}})
			s.Send(now, 1, &meta.LogAck{Seq: seq})
			s.Advance(now)
		}
	})
	for asker, isTold := range map[*host]bool{w.srv.replicas.root: true, victim: false} {
		if got := w.srv.floods.askNeighbours(w.ctx, asker, tenants.Flood{}); (got.Commits > 0) != isTold {
			t.Errorf("group %d was told of %+v", asker.id, got)
		}
	}
}

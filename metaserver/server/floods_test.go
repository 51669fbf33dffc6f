package server

import (
	"testing"

	"agentdrive/metaserver/internal/tenants"
	"agentdrive/metaserver/meta"
)

func TestFloodReachesOnlyOtherGroups(t *testing.T) {
	w := newWorld(t)
	victim := w.srv.replicas.get(1)
	victim.gate.with(func(s *tenants.Scheduler) {
		now := victim.gate.now() + tenants.SampleInterval
		s.Attach(now, 1, tenants.Mount{Session: 1, Drive: 1})
		s.Receive(now, 1, &meta.Log{First: 1, Records: []meta.LogRecord{{Op: &meta.SetAttr{}}}})
		s.Send(now, 1, &meta.LogAck{Seq: 1})
		s.Advance(now)
	})
	for asker, commits := range map[*host]int{w.srv.replicas.root: 1, victim: 0} {
		if got := w.srv.floods.askNeighbours(w.ctx, asker, tenants.Flood{}); got.Commits != commits {
			t.Errorf("group %d was told of %+v", asker.id, got)
		}
	}
}

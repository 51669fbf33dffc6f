package server

import (
	"context"
	"encoding/json"

	"agentdrive/metaserver/internal/tenants"
)

const callFlood = "Flood" // floodCall -> tenants.LightLoad; any server

// floodCall reports heavy mounts to groups that the called server probably leads.
type floodCall struct {
	tenants.Flood
	Groups []uint32
}

func (s *Server) noteFlood(_ context.Context, q *floodCall) (*tenants.LightLoad, error) {
	var sum tenants.LightLoad
	for _, id := range q.Groups {
		if h := s.replicas.get(id); h != nil { // a follower has no mounts
			h.gate.with(func(t *tenants.Scheduler) { sum = sum.Plus(t.NoteFlood(h.gate.now(), q.Flood)) })
		}
	}
	return &sum, nil
}

// reportFloods runs until the replica stops.
func (s *Server) reportFloods(h *host) {
	for {
		select {
		case flood := <-h.gate.floods:
			ctx, cancel := context.WithTimeout(h.tasks, tenants.ReportLife/2)
			light := s.askNeighbours(ctx, h, flood)
			cancel()
			h.gate.with(func(t *tenants.Scheduler) { t.NoteLightLoad(h.gate.now(), light) })
		case <-h.tasks.Done():
			return
		}
	}
}

// askNeighbours calls the leaders of the other drive groups that have a replica on this server.
// One that is down, slow or of an older release counts as idle.
func (s *Server) askNeighbours(ctx context.Context, h *host, flood tenants.Flood) (sum tenants.LightLoad) {
	byLeader := map[string][]uint32{}
	for _, other := range s.replicas.all()[1:] {
		if _, address := other.group.Leader(); other != h && address != "" {
			byLeader[address] = append(byLeader[address], other.id)
		}
	}
	answers := make(chan tenants.LightLoad)
	for address, groups := range byLeader {
		go func() {
			var light tenants.LightLoad
			if req, err := json.Marshal(floodCall{flood, groups}); err == nil {
				_ = s.callAt(ctx, address, callFlood, req, &light)
			}
			answers <- light
		}()
	}
	for range byLeader {
		sum = sum.Plus(<-answers)
	}
	return sum
}

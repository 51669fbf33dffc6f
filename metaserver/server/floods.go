package server

import (
	"context"

	"agentdrive/metaserver/internal/tenants"
)

const callFlood = "Flood" // floodCall -> tenants.LightLoad; any server

// floodCall reports heavy mounts to groups that the called server probably leads.
type floodCall struct {
	tenants.Flood
	Groups []uint32
}

// floodExchange tells the leaders of other groups about heavy mounts, and hears of theirs.
type floodExchange struct {
	replicas *replicaSet
	router   *router
}

func (f *floodExchange) note(_ context.Context, q *floodCall) (*tenants.LightLoad, error) {
	var sum tenants.LightLoad
	for _, id := range q.Groups {
		if h := f.replicas.get(id); h != nil { // a follower has no mounts
			h.gate.with(func(t *tenants.Scheduler) { sum = sum.Plus(t.NoteFlood(h.gate.now(), q.Flood)) })
		}
	}
	return &sum, nil
}

// report runs until the replica stops.
func (f *floodExchange) report(h *host) {
	for {
		select {
		case flood := <-h.gate.floods:
			ctx, cancel := context.WithTimeout(h.tasks, tenants.ReportLife/2)
			light := f.askNeighbours(ctx, h, flood)
			cancel()
			h.gate.with(func(t *tenants.Scheduler) { t.NoteLightLoad(h.gate.now(), light) })
		case <-h.tasks.Done():
			return
		}
	}
}

// askNeighbours calls the leaders of the other drive groups that have a replica on this server.
// One that is down, slow or of an older release counts as idle.
func (f *floodExchange) askNeighbours(ctx context.Context, h *host, flood tenants.Flood) (sum tenants.LightLoad) {
	byLeader := map[string][]uint32{}
	for _, other := range f.replicas.all()[1:] {
		if _, address := other.group.Leader(); other != h && address != "" {
			byLeader[address] = append(byLeader[address], other.id)
		}
	}
	answers := make(chan tenants.LightLoad)
	for address, groups := range byLeader {
		go func() {
			var light tenants.LightLoad
			_ = f.router.callAt(ctx, address, callFlood, &floodCall{flood, groups}, &light)
			answers <- light
		}()
	}
	for range byLeader {
		sum = sum.Plus(<-answers)
	}
	return sum
}

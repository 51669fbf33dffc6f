package maintenance

import (
	"context"
	"sync"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
)

// trafficPatience is how long a pass waits for a chunk server. Its answer still counts afterwards.
const trafficPatience = 50 * time.Millisecond

// Tenants is the group's scheduler: see package tenants. Safe for concurrent use.
type Tenants interface {
	Allowances(servers int) (list []chunk.Allowance, needed, busy bool)
	CountReads([]chunk.Reads)
	// Refresh samples the activity and reads the limits again, if that is due.
	Refresh() error
	// Changed receives when the chunk servers should hear of a limit at once.
	Changed() chan struct{}
}

// trafficExchange gives the chunk servers their allowances, and collects what mounts have read.
type trafficExchange struct {
	m     *Worker
	calls sync.WaitGroup
	asked sync.Map // the servers that have not answered yet
}

func (t *trafficExchange) run(ctx context.Context) {
	t.m.runWhileLeading(ctx, "metering reads", t.m.Tenants.Changed(), t.pass)
	t.calls.Wait()
}

func (t *trafficExchange) pass(ctx context.Context) error {
	m := t.m
	if err := m.RefreshMap(ctx, false); err != nil {
		return err
	}
	allowances, needed, _ := m.Tenants.Allowances(len(m.Map.ChunkServers))
	if needed {
		t.exchange(ctx, allowances)
		_, _, m.progressed = m.Tenants.Allowances(len(m.Map.ChunkServers))
	}
	return m.Tenants.Refresh()
}

func (t *trafficExchange) exchange(ctx context.Context, allowances []chunk.Allowance) {
	m, started := t.m, 0
	grant, done := m.Grant(chunk.RightRead), make(chan struct{}, len(m.Map.ChunkServers))
	for _, server := range m.Map.ChunkServers {
		if _, pending := t.asked.LoadOrStore(server.ID, true); pending {
			continue
		}
		started++
		t.calls.Go(func() {
			// The status reports servers that are down or old.
			_ = m.call(ctx, server.ID, statusTimeout, func(ctx context.Context, c *chunkclient.Client) error {
				reads, err := c.Traffic(ctx, grant, allowances)
				m.Tenants.CountReads(reads)
				return err
			})
			t.asked.Delete(server.ID)
			done <- struct{}{}
		})
	}
	patience, cancel := context.WithTimeout(ctx, trafficPatience)
	defer cancel()
	for range started {
		select {
		case <-done:
		case <-patience.Done():
		}
	}
}

package maintenance

import (
	"context"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
)

// Tenants is the group's scheduler: see package tenants. Safe for concurrent use.
type Tenants interface {
	Allowances(servers int) (list []chunk.Allowance, needed, busy bool)
	CountReads([]chunk.Reads)
	Pauses() (list []chunk.Pause, inUse bool)
	CountUploads(blocks []chunk.Info, copies int)
	// Refresh samples the activity and reads the limits again, if that is due.
	Refresh() error
	// Changed receives when the chunk servers should hear of a limit at once.
	Changed() chan struct{}
}

// trafficExchange gives the chunk servers their allowances, and collects what mounts have read.
type trafficExchange struct{ broadcaster }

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
	grant := t.m.Grant(chunk.RightRead)
	t.broadcast(ctx, func(ctx context.Context, c *chunkclient.Client) error {
		reads, err := c.Traffic(ctx, grant, allowances)
		t.m.Tenants.CountReads(reads)
		return err
	})
}

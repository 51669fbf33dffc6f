package maintenance

import (
	"context"
	"sync"
	"time"

	"agentdrive/chunkserver/chunkclient"
)

// broadcastPatience is how long a pass waits for a chunk server. Its call goes on afterwards.
const broadcastPatience = 50 * time.Millisecond

// broadcaster makes a recurring call of all chunk servers, which a slow one does not hold up.
type broadcaster struct {
	m     *Worker
	calls sync.WaitGroup
	asked sync.Map // the servers that have not answered yet
}

func (b *broadcaster) broadcast(ctx context.Context, call func(context.Context, *chunkclient.Client) error) {
	started, done := 0, make(chan struct{}, len(b.m.Map.ChunkServers))
	for _, server := range b.m.Map.ChunkServers {
		if _, pending := b.asked.LoadOrStore(server.ID, true); pending {
			continue
		}
		started++
		b.calls.Go(func() {
			_ = b.m.call(ctx, server.ID, statusTimeout, call) // the status reports servers that are down or old
			b.asked.Delete(server.ID)
			done <- struct{}{}
		})
	}
	patience, cancel := context.WithTimeout(ctx, broadcastPatience)
	defer cancel()
	for range started {
		select {
		case <-done:
		case <-patience.Done():
		}
	}
}

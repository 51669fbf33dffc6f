package consensus

import (
	"context"
	"slices"
	"sync"
)

// others returns members without this server.
func (g *Group) others(members []Peer) []Peer {
	return slices.DeleteFunc(slices.Clone(members), func(p Peer) bool { return p.ID == g.cfg.ID })
}

// askAll asks peers in parallel and returns the answers that came in time, by id.
func askAll[T any](g *Group, peers []Peer, ask func(context.Context, Peer) (T, error)) map[uint32]T {
	ctx, cancel := context.WithTimeout(g.ctx, g.cfg.Tuning.ConfirmTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	answers := map[uint32]T{}
	for _, p := range peers {
		wg.Go(func() {
			if a, err := ask(ctx, p); err == nil {
				mu.Lock()
				defer mu.Unlock()
				answers[p.ID] = a
			}
		})
	}
	wg.Wait()
	return answers
}

package workload

import (
	"context"
	"sync"
	"time"

	"agentdrive/controlplane/node"
)

const statesTTL = time.Second

// StateCache shares one listing of a host's instances among its callers.
type StateCache struct {
	mu           sync.Mutex // held during a listing
	begun, ended time.Time
	states       map[string]node.State
}

// Since returns a recent listing, by ID, that began after the given time.
func (c *StateCache) Since(ctx context.Context, agent node.Agent, since time.Time) (map[string]node.State, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.begun.After(since) && time.Since(c.ended) < statesTTL {
		return c.states, nil
	}
	begun := time.Now()
	list, err := agent.List(ctx)
	if err != nil {
		return nil, err
	}
	c.begun, c.ended, c.states = begun, time.Now(), make(map[string]node.State, len(list))
	for _, st := range list {
		c.states[st.ID] = st
	}
	return c.states, nil
}

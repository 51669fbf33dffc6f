package metaclient

import (
	"context"
	"net"
	"sync"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
)

// keyWatcher notes which servers have another cluster's key. gRPC reports every failed
// dial as a server that is unavailable, for which callers would wait.
type keyWatcher struct {
	rpc.Network

	mu       sync.Mutex // guards the fields below; leaf
	foreign  map[string]bool
	accepted bool // by some server, so the key is right
}

// Dial implements rpc.Network.
func (w *keyWatcher) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := w.Network.Dial(ctx, addr)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.accepted = w.accepted || err == nil
	w.foreign[addr] = errs.Is(err, errs.Mismatch)
	return conn, err
}

// check fails if most of the servers have another key, and none has ever had ours.
func (w *keyWatcher) check(servers []string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	foreign := 0
	for _, addr := range servers {
		if w.foreign[addr] {
			foreign++
		}
	}
	if w.accepted || foreign <= len(servers)/2 {
		return nil
	}
	return errs.E("", errs.Mismatch, "the metadata servers have another cluster's key", nil).
		WithHint("pass this cluster's key file with --key, or a token of this cluster, and check the servers' addresses")
}

package kube

import (
	"context"
	"net"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/trust"
)

var _ node.Locator = (*Backend)(nil)

// Locate implements node.Locator.
func (b *Backend) Locate(id string) string {
	if p, _ := b.pods.cached(id); p != nil && p.container != "" {
		return p.ip
	}
	return ""
}

// NewRemote reaches the pods of the Backend in another replica.
func NewRemote(key *trust.Key) node.Remote {
	return agent.NewRemote(func(ctx context.Context, id, ip string) (net.Conn, error) { return dialAPI(ctx, key, id, ip) })
}

func dialAPI(ctx context.Context, key *trust.Key, id, ip string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return podinit.Dial(ctx, key, id, ip, podinit.APIPort)
}

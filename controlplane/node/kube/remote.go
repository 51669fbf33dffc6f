package kube

import (
	"cmp"
	"context"
	"net"
	"strings"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/controlplane/node/podinit"
	"agentdrive/internal/trust"
)

var _ node.Locator = (*Backend)(nil)

// Locate implements node.Locator.
func (b *Backend) Locate(id string) string {
	p, _ := b.pods.cached(id)
	if p == nil || p.container == "" {
		return ""
	} else if p.key != id {
		return p.ip + "/" + p.key
	}
	return p.ip
}

// NewRemote reaches the pods of the Backend in another replica.
func NewRemote(key *trust.Key) node.Remote {
	return agent.NewRemote(func(ctx context.Context, id, address string) (net.Conn, error) {
		ip, podKey, _ := strings.Cut(address, "/")
		return dialAPI(ctx, key, cmp.Or(podKey, id), ip)
	})
}

func dialAPI(ctx context.Context, key *trust.Key, podKey, ip string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return podinit.Dial(ctx, key, podKey, ip, podinit.APIPort)
}

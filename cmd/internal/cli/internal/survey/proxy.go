// Package survey combines a cluster's status with what this host knows about its servers, mounts and volumes.
package survey

import (
	"context"

	"agentdrive/cmd/internal/plane"
	"agentdrive/internal/pathprobe"
	"agentdrive/metaserver/health"
)

// ProbeProxy fills in p.GatewayPaths, and returns a problem if a proxy rewrites them.
func ProbeProxy(ctx context.Context, p *plane.Part) *health.Problem {
	if p.GatewayURL != "" {
		p.GatewayPaths = pathprobe.Probe(ctx, p.GatewayURL)
	}
	if p.GatewayPaths != pathprobe.Rewritten {
		return nil
	}
	return &health.Problem{Cause: "the proxy at " + p.GatewayURL + " rewrites paths, so sandboxes refuse the SDKs' calls for files", Remedy: pathprobe.Remedy}
}

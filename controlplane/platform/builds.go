package platform

import (
	"context"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/build"
	"agentdrive/controlplane/image"
)

// BuildHost is implemented by a node.Agent that can build images.
type BuildHost interface {
	BuildConfig() build.Config
}

// imageServices connects the build service to its users.
func (p *Platform) imageServices() []api.Service {
	var cfg build.Config
	if host, ok := p.agent.(BuildHost); ok {
		cfg = host.BuildConfig()
	}
	builds := build.New(cfg, p.Records, &p.uploads)
	p.builds, p.sandboxes.Builds = builds, builds
	p.loops = append(p.loops, func(ctx context.Context) { builds.Run(ctx, p.Log) })
	return []api.Service{builds, &image.Service{Source: p.agent, Builds: builds, Builder: cfg.Builder}}
}

package platform

import (
	"context"
	"slices"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/service/build"
	"agentdrive/controlplane/internal/service/image"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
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
	// A sandbox's output belongs to its processes, so one that was not built has an empty log.
	builds.RuntimeLogs["sandbox"] = func(ctx context.Context, workspace, name string) ([]workload.LogLine, error) {
		_, err := p.sandboxes.UID(ctx, workspace, name)
		return nil, err
	}
	p.loops = append(p.loops, func(ctx context.Context) { builds.Run(ctx, p.Log) })
	if cfg.Builder != nil {
		cfg.Builder = imageGuard{cfg.Builder, p}
	}
	return []api.Service{builds, &image.Service{Source: p.agent, Builds: builds, Builder: cfg.Builder}}
}

// imageGuard refuses to remove the image of a revision, which may be at scale zero.
type imageGuard struct {
	node.Builder
	p *Platform
}

func (g imageGuard) RemoveImage(workspace, ref string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for _, s := range g.p.served {
		if images, err := s.Images(ctx, workspace); err != nil {
			return err
		} else if slices.Contains(images, ref) {
			return errs.E("", errs.Busy, "image "+ref+" belongs to a revision; delete its "+s.Kind+" first", nil)
		}
	}
	return g.Builder.RemoveImage(workspace, ref)
}

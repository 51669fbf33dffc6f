package platform

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/gateway"
	"agentdrive/controlplane/internal/secrets"
	"agentdrive/controlplane/internal/service/serving"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// servingServices adds agents and functions. Builds and volumes must be set up first.
func (p *Platform) servingServices(reachable map[string]gateway.Backend) (services []api.Service, err error) {
	if len(p.SecretKey) == 0 || p.WorkloadLogs == "" {
		return nil, nil
	}
	if p.vault, err = secrets.New([]byte(p.SecretKey)); err != nil {
		return nil, err
	}
	standby, _ := p.agent.(node.Standby)
	paths := new(serving.PathLocks)
	for _, kind := range []string{"agent", "function"} {
		s, err := serving.New(serving.Config{
			Kind: kind, Records: p.Records, Runner: p.runner, Builds: p.builds, Regions: p.Regions, SecretKey: []byte(p.SecretKey),
			LogDir: p.WorkloadLogs, Log: p.Log, Gateway: p.gatewayURL, CheckVolume: p.sandboxes.CheckVolume, PinImage: p.pinImage,
			AllowCallbacks: p.AllowCallbacks, Standby: standby, Paths: paths,
		})
		if err != nil {
			return nil, err
		}
		reachable[kind+"s"], p.builds.RuntimeLogs[kind] = s, s.Logs
		p.builds.ImageUsers = append(p.builds.ImageUsers, s.Images)
		services, p.loops, p.served = append(services, s), append(p.loops, s.Run), append(p.served, s)
	}
	p.sandboxes.Secrets = p.vault
	return services, nil
}

// volumeUser returns the workload of any kind that reserves a volume, or "".
func (p *Platform) volumeUser(ctx context.Context, workspace, volume string) (string, error) {
	for _, s := range p.served {
		if holder, err := s.VolumeUser(ctx, workspace, volume); holder != "" || err != nil {
			return holder, err
		}
	}
	return p.sandboxes.VolumeUser(ctx, workspace, volume)
}

// pinImage replaces the tag latest, which the next build moves, by its build's own tag.
func (p *Platform) pinImage(ctx context.Context, workspace, ref string) (string, error) {
	images, err := p.agent.Images(ctx)
	if err != nil {
		return "", err
	}
	for _, candidate := range node.ImageCandidates(workspace, ref) {
		at := slices.IndexFunc(images, func(i node.Image) bool { return i.Reference == candidate || i.Reference == candidate+":latest" })
		if at < 0 {
			continue
		}
		found := images[at]
		if name, moves := strings.CutSuffix(found.Reference, ":latest"); moves {
			for i, other := range images {
				if i != at && other.Digest == found.Digest && strings.HasPrefix(other.Reference, name+":") {
					found = other
				}
			}
		}
		return strings.TrimPrefix(found.Reference, node.PrivateImage(workspace, "")), nil
	}
	return "", errs.E("", errs.Invalid, fmt.Sprintf("image %.200q not found; build or import it first", ref), nil)
}

package platform

import (
	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/volume"
	"agentdrive/controlplane/kernel"
	"agentdrive/volumes"
)

// volumeServices connects volumes to sandboxes and returns their API.
func (p *Platform) volumeServices() []api.Service {
	if p.Volumes == nil {
		return nil
	}
	s := &volume.Service{
		Catalog: p.Volumes, Regions: p.Regions, User: p.sandboxes.VolumeUser,
		Records: kernel.NewCollection[volumes.Spec, volumes.Status](p.Records, volumes.Kind),
	}
	p.sandboxes.CheckVolume = s.CheckAttach
	return []api.Service{s}
}

package platform

import (
	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/service/sandbox"
	"agentdrive/controlplane/internal/service/volume"
	"agentdrive/controlplane/internal/statestore"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/volumes"
	"agentdrive/volumes/template"
)

// volumeServices connects volumes to sandboxes and returns their API.
func (p *Platform) volumeServices() []api.Service {
	if p.Volumes == nil {
		return nil
	}
	builder := template.Builder{Catalog: p.Volumes, Dir: p.TemplateScratch}
	s := &volume.Service{
		Catalog: p.Volumes, Builder: builder, Regions: p.Regions, User: p.volumeUser, GuestsMount: p.VirtualMachines,
		Records: kernel.NewCollection[volumes.Spec, volumes.Status](p.Records, volumes.Kind),
	}
	p.sandboxes.CheckVolume = s.CheckAttach
	return []api.Service{s, &volume.TemplateService{Templates: p.Volumes.Templates(), Builder: builder, Uploads: &p.uploads}}
}

// snapshotService returns the API for snapshots, forks and archives of sandboxes.
func (p *Platform) snapshotService() api.Service {
	s := sandbox.NewSnapshots(p.sandboxes, p.Records, p.Volumes, p.drives.Versions())
	p.loops = append(p.loops, loop(p.Log, s.Records, s))
	return s
}

// StateStore returns the store for the saved state of a cluster's sandboxes.
func StateStore(c *volumes.Catalog) node.StateStore { return statestore.Store{Catalog: c} }

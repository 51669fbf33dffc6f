package volume

import (
	"cmp"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/volumes"
)

// Volume is the public form of a volume.
type Volume struct {
	Metadata object.Metadata `json:"metadata"`
	Spec     Spec            `json:"spec"`
	State    State           `json:"state,omitempty" readOnly:"true"`
	Status   string          `json:"status,omitempty" readOnly:"true"`
	Events   []object.Event  `json:"events,omitempty" readOnly:"true"`
}

// Spec is what a user wants of a volume.
type Spec struct {
	Size     uint64 `json:"size,omitempty" maximum:"8388608" doc:"MiB, at least 8; can only grow"`
	Region   string `json:"region,omitempty" doc:"Workloads that attach it must be in the same region"`
	Template string `json:"template,omitempty" doc:"NAME or NAME:VERSION of the template that provides its initial files"`
}

// State says how a volume is used.
type State struct {
	AttachedTo  string `json:"attachedTo,omitempty" doc:"sandbox:NAME, or host:NAME if an operator has attached it"`
	ResizeError string `json:"resizeError,omitempty" doc:"Why the mounted filesystem is still smaller than spec.size"`
	Consistency string `json:"consistency,omitempty" enum:"detached,frozen,crash" doc:"Only in the answer to a fork: the state of its source"`
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	const one = "/volumes/{volumeName}"
	return append([]api.Route{
		{Method: http.MethodGet, Path: "/volumes", ID: "ListVolumes", Doc: "List the volumes of the workspace.", Reply: Volume{}, Paged: api.Pages, Do: s.list,
			Query: []api.Param{
				api.LabelParam,
				{Name: "externalId", Doc: "Only volumes with this external ID"},
				{Name: "status", Doc: "Only volumes with one of these statuses"},
			}},
		{Method: http.MethodPost, Path: "/volumes", ID: "CreateVolume", Doc: "Create a volume.", Body: Volume{}, Reply: Volume{}, Do: s.create},
		{Method: http.MethodGet, Path: one, ID: "GetVolume", Doc: "Get a volume.", Reply: Volume{}, Do: s.read},
		{
			Method: http.MethodGet, Path: "/volumes/by-external-id/{externalId}", ID: "GetVolumeByExternalId",
			Doc: "Get the newest volume with an external ID.", Reply: Volume{}, Do: s.byExternalID,
		},
		{Method: http.MethodPut, Path: one, ID: "UpdateVolume", Doc: "Grow a volume or change its metadata.", Body: Volume{}, Reply: Volume{}, Do: s.update},
		{Method: http.MethodDelete, Path: one, ID: "DeleteVolume", Doc: "Delete a volume that is not attached, with its data.", Reply: Volume{}, Do: s.delete},
	}, s.snapshotRoutes()...)
}

func (s *Service) regionOf(v *volumes.Volume) string {
	return cmp.Or(v.Spec.Region, s.Regions.Default())
}

func (s *Service) render(v *volumes.Volume) Volume {
	out := Volume{
		Metadata: object.MetadataOf(v.Workspace, v.Name, kernel.Meta(v.Meta)),
		Spec:     Spec{Size: v.Spec.Size >> 20, Region: s.regionOf(v), Template: v.Spec.Template},
		Status:   v.Phase,
	}
	if h := v.Status.Holder; h != nil {
		out.State = State{AttachedTo: attachedTo(h), ResizeError: h.ResizeError}
		if h.Size < v.Spec.Size {
			out.State.ResizeError = "the holder has not applied the new size yet"
		}
	}
	if out.State.ResizeError != "" { // the SDKs' types have events, but no resizeError
		out.Events = []object.Event{{Time: out.Metadata.UpdatedAt, Type: "resize", Message: out.State.ResizeError}}
	}
	return out
}

func (s *Service) renderRecord(r *kernel.Resource[volumes.Spec, volumes.Status]) Volume {
	ref := volumes.Ref{Workspace: r.Workspace, Name: r.Name}
	return s.render(&volumes.Volume{Ref: ref, Meta: volumes.Meta(r.Meta), Spec: r.Spec, Status: r.Status, Phase: r.Phase})
}

package volume

import (
	"context"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/object"
	"agentdrive/volumes"
)

// VolumeSnapshot is the public form of a snapshot.
type VolumeSnapshot struct {
	Name        string `json:"name" required:"true"`
	CreatedAt   string `json:"createdAt" readOnly:"true"`
	Size        uint64 `json:"size" readOnly:"true" doc:"Of the volume then, in MiB"`
	Bytes       uint64 `json:"bytes" readOnly:"true" doc:"Stored data, shared or not"`
	Consistency string `json:"consistency" readOnly:"true" enum:"detached,frozen,crash" doc:"The state in which the volume was captured"`
}

// VolumeFork asks for a fork.
type VolumeFork struct {
	TargetName string `json:"targetName" required:"true" doc:"Name of the new volume"`
	SnapshotID string `json:"snapshotId,omitempty" doc:"Name of a snapshot; the default is the present state"`
}

func (s *Service) snapshotRoutes() []api.Route {
	const snapshots = "/volumes/{volumeName}/snapshots"
	return []api.Route{
		{
			Method: http.MethodPost, Path: snapshots, ID: "CreateVolumeSnapshot",
			Doc: "Take a snapshot of a volume, which may be attached.", Body: VolumeSnapshot{}, Reply: VolumeSnapshot{}, Do: s.createSnapshot,
		},
		{
			Method: http.MethodGet, Path: snapshots, ID: "ListVolumeSnapshots",
			Doc: "List the snapshots of a volume, oldest first.", Reply: VolumeSnapshot{}, Paged: api.BareArray, Do: s.listSnapshots,
		},
		{
			Method: http.MethodDelete, Path: snapshots + "/{snapshotName}", ID: "DeleteVolumeSnapshot",
			Doc: "Delete a snapshot. Its forks stay.", Reply: api.NoContent{}, Do: s.deleteSnapshot,
		},
		{
			Method: http.MethodPost, Path: snapshots + "/{snapshotName}/restore", ID: "RestoreVolumeSnapshot",
			Doc: "Roll a volume that is not attached back to a snapshot. Later snapshots stay.", Reply: Volume{}, Do: s.rollback,
		},
		{
			Method: http.MethodPost, Path: "/volumes/{volumeName}/fork", ID: "ForkVolume",
			Doc: "Create a volume with the data, size and region of this one.", Body: VolumeFork{}, Reply: Volume{}, Do: s.fork,
		},
	}
}

func renderSnapshot(s volumes.Snapshot) VolumeSnapshot {
	return VolumeSnapshot{Name: s.Name, CreatedAt: object.Time(s.Created), Size: s.Size >> 20, Bytes: s.Used, Consistency: string(s.Consistency)}
}

func (s *Service) createSnapshot(ctx context.Context, req *api.Request) (any, error) {
	snapshot, err := s.Catalog.Snapshot(ctx, volumeRef(req), req.Body.(*VolumeSnapshot).Name)
	return renderSnapshot(snapshot), err
}

func (s *Service) listSnapshots(ctx context.Context, req *api.Request) (any, error) {
	list, err := s.Catalog.Snapshots(ctx, volumeRef(req))
	out := make([]VolumeSnapshot, len(list))
	for i, snapshot := range list {
		out[i] = renderSnapshot(snapshot)
	}
	return out, err
}

func (s *Service) deleteSnapshot(ctx context.Context, req *api.Request) (any, error) {
	return api.NoContent{}, s.Catalog.DeleteSnapshot(ctx, volumeRef(req), req.Path["snapshotName"])
}

func (s *Service) rollback(ctx context.Context, req *api.Request) (any, error) {
	v, err := s.Catalog.Get(ctx, volumeRef(req))
	if err == nil && v.Status.RollingBack == "" { // an interrupted rollback holds the volume itself
		err = s.checkFree(ctx, v, "")
	}
	if err == nil {
		v, err = s.Catalog.Rollback(ctx, v.Ref, req.Path["snapshotName"])
	}
	if err != nil {
		return nil, err
	}
	return s.render(v), nil
}

func (s *Service) fork(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*VolumeFork)
	if err := object.CheckName("volume", in.TargetName); err != nil {
		return nil, err
	}
	options := volumes.ForkOptions{At: in.SnapshotID}
	new(object.Metadata).Apply((*kernel.Meta)(&options.Meta), req.Principal)
	v, consistency, err := s.Catalog.Fork(ctx, volumeRef(req), volumes.Ref{Workspace: req.Workspace, Name: in.TargetName}, options)
	if err != nil {
		return nil, err
	}
	out := s.render(v)
	out.State.Consistency = string(consistency)
	return out, nil
}

package drive

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/units"
	"agentdrive/metaserver/meta"
)

// DriveSnapshot is the public form of a snapshot.
type DriveSnapshot struct {
	Name      string `json:"name" required:"true"`
	CreatedAt string `json:"createdAt" readOnly:"true"`
	Bytes     uint64 `json:"bytes" readOnly:"true"`
	Files     uint64 `json:"files" readOnly:"true"`
	Scheduled bool   `json:"scheduled" readOnly:"true"`
}

// SnapshotSchedule is the public form of meta.Schedule.
type SnapshotSchedule struct {
	Every string  `json:"every" required:"true" doc:"An interval such as 10m or 24h; 0 turns the schedule off"`
	Keep  *uint32 `json:"keep,omitempty" doc:"Scheduled snapshots to keep. If left out, it stays, or is 24 for a new schedule"`
}

func (s *Service) snapshotRoutes() []api.Route {
	return []api.Route{
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/snapshots", ID: "CreateDriveSnapshot", Access: api.Workload,
			Doc: "Take a snapshot of a drive.", Body: DriveSnapshot{}, Reply: DriveSnapshot{}, Do: s.createSnapshot,
		},
		{
			Method: http.MethodGet, Path: "/drives/{driveName}/snapshots", ID: "ListDriveSnapshots", Access: api.Workload,
			Doc: "List the snapshots of a drive, oldest first.", Reply: DriveSnapshot{}, Paged: api.BareArray, Do: s.listSnapshots,
		},
		{
			Method: http.MethodDelete, Path: "/drives/{driveName}/snapshots/{snapshotName}", ID: "DeleteDriveSnapshot",
			Doc: "Delete a snapshot. Its forks stay.", Reply: api.NoContent{}, Do: s.deleteSnapshot,
			Query: []api.Param{{Name: "force", Doc: "End its mounts", Enum: []string{"true", "false"}}},
		},
		{
			Method: http.MethodPost, Path: "/drives/{driveName}/snapshots/{snapshotName}/restore", ID: "RestoreDriveSnapshot",
			Access: api.Workload, Doc: "Roll a drive back to a snapshot. Later snapshots stay. Files in use give status 409.",
			Reply: MergeResult{}, Do: s.rollback,
			Query: []api.Param{{Name: "force", Doc: "Also replace and remove files that programs have locked or open for writing", Enum: []string{"true", "false"}}},
		},
		{
			Method: http.MethodPut, Path: "/drives/{driveName}/snapshot-schedule", ID: "SetDriveSnapshotSchedule",
			Doc: "Take a snapshot at each interval in which the drive has changed.", Body: SnapshotSchedule{}, Reply: SnapshotSchedule{}, Do: s.setSchedule,
		},
	}
}

func timestamp(unixNano int64) string { return object.Time(time.Unix(0, unixNano)) }

func renderSnapshots(list ...meta.SnapshotInfo) []DriveSnapshot {
	out := make([]DriveSnapshot, len(list))
	for i, s := range list {
		out[i] = DriveSnapshot{Name: s.Name, CreatedAt: timestamp(s.Created), Bytes: s.Bytes, Files: s.Files, Scheduled: s.Scheduled}
	}
	return out
}

func renderSchedule(s meta.Schedule) SnapshotSchedule {
	return SnapshotSchedule{Every: s.Every.String(), Keep: &s.Keep}
}

func (s *Service) createSnapshot(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toManageSnapshots)
	if err != nil {
		return nil, err
	}
	snapshot, err := s.Meta.CreateSnapshot(ctx, s.info(r).Name, req.Body.(*DriveSnapshot).Name, "")
	return renderSnapshots(snapshot)[0], err
}

func (s *Service) listSnapshots(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toDescribe)
	if err != nil {
		return nil, err
	}
	h, err := s.Meta.History(ctx, s.info(r).Name, false)
	return renderSnapshots(h.Snapshots...), err
}

func (s *Service) deleteSnapshot(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toManageSnapshots)
	if err != nil {
		return nil, err
	}
	name := req.Path["snapshotName"]
	err = s.Meta.DeleteSnapshot(ctx, s.info(r).Name, name, strings.EqualFold(req.Query.Get("force"), "true"))
	if errs.Is(err, errs.Busy) {
		err = errs.E("", errs.Busy, fmt.Sprintf("snapshot %s@%s is mounted", r.Name, name), nil).WithHint("unmount it, or end its mounts with force=true")
	}
	return api.NoContent{}, err
}

func (s *Service) rollback(ctx context.Context, req *api.Request) (any, error) {
	r, err := s.open(ctx, req, toRollBack)
	if err != nil {
		return nil, err
	}
	call := meta.SnapshotCall{Name: req.Path["snapshotName"], Force: strings.EqualFold(req.Query.Get("force"), "true")}
	reply, err := s.mergeOnce(ctx, req, r, func(ctx context.Context, request uint64) (meta.MergeReply, error) {
		call.Request = request
		return s.Meta.RollbackWith(asCaller(ctx, req), s.info(r).Name, call)
	})
	return renderMerge(r.Name, reply), err
}

func (s *Service) setSchedule(ctx context.Context, req *api.Request) (any, error) {
	in := req.Body.(*SnapshotSchedule)
	every, err := units.ParseInterval(in.Every)
	if err != nil {
		return nil, errs.E("", errs.Invalid, fmt.Sprintf("every is %.40q, but must be an interval such as 10m or 24h, or 0", in.Every), nil)
	}
	if in.Keep != nil && *in.Keep == 0 {
		in.Keep = nil
	}
	if every == 0 && in.Keep != nil {
		return nil, errs.E("", errs.Invalid, "keep has no effect when every is 0; leave it out", nil)
	}
	r, err := s.open(ctx, req, toManageSnapshots)
	if err != nil {
		return nil, err
	}
	if err := s.Meta.SetSchedule(ctx, s.info(r).Name, &every, in.Keep); err != nil {
		return nil, err
	}
	h, err := s.Meta.History(ctx, s.info(r).Name, false)
	return renderSchedule(h.Schedule), err
}

package csi

import (
	"context"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/protobuf/types/known/timestamppb"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/volumes"
	"agentdrive/volumes/internal/record"
)

const snapshotPrefix = "csi-snapshot/all/"

var snapshotIDForm = regexp.MustCompile(`^[a-z2-7]{16}$`)

// snapshot is the record of a CSI snapshot. Its data is a hidden fork, which outlives the
// source. The record is stored before the fork and deleted after it.
type snapshot struct {
	ID      string    `json:"id"`
	Source  string    `json:"source"`         // a volume ID
	Path    string    `json:"path,omitempty"` // see subtreeOf; "" for a volume, or if an earlier driver stored it
	Size    uint64    `json:"size"`
	Created time.Time `json:"created"`
	Ready   bool      `json:"ready"`

	revision uint64
}

func snapshotID(name string) string {
	sum := sha256.Sum256([]byte(name))
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:meta.HiddenDriveIDLen])
}

func (s *snapshot) fork() target {
	if strings.HasPrefix(s.Source, "drive/") {
		return target{drive: meta.HiddenDrive(s.ID)}
	}
	return target{volume: volumes.Ref{Workspace: volumes.HiddenWorkspace("csi"), Name: "snapshot-" + s.ID}}
}

func (s *snapshot) describe() *spec.Snapshot {
	return &spec.Snapshot{
		SnapshotId: s.ID, SourceVolumeId: s.Source, SizeBytes: int64(s.Size), CreationTime: timestamppb.New(s.Created), ReadyToUse: s.Ready,
	}
}

// snapshots returns the records in the order of their ids: all of them, or that with the id.
func (d *driver) snapshots(ctx context.Context, id string) ([]*snapshot, error) {
	if id != "" && !snapshotIDForm.MatchString(id) {
		return nil, nil
	}
	return record.List(ctx, d.Meta, snapshotPrefix+id, func(rec meta.Record) (*snapshot, error) {
		s := &snapshot{revision: rec.Revision}
		return s, record.Decode("", rec, s)
	})
}

func (d *driver) findSnapshot(ctx context.Context, id string) (*snapshot, error) {
	if id == "" {
		return nil, missing("snapshot_id")
	}
	found, err := d.snapshots(ctx, id)
	if err != nil {
		return nil, err
	} else if len(found) == 0 {
		return nil, errs.E("", errs.NotExist, fmt.Sprintf("no snapshot %.200q", id), nil)
	}
	return found[0], nil
}

func (d *driver) saveSnapshot(ctx context.Context, s *snapshot) error {
	return record.Put(ctx, d.Meta, snapshotPrefix+s.ID, s, &s.revision)
}

// CreateSnapshot implements spec.ControllerServer.
func (d *driver) CreateSnapshot(ctx context.Context, req *spec.CreateSnapshotRequest) (*spec.CreateSnapshotResponse, error) {
	if req.Name == "" || req.SourceVolumeId == "" {
		return nil, errs.Invalidf("name and source_volume_id are required")
	}
	for key := range req.Parameters {
		if !strings.Contains(key, "/") {
			return nil, errs.Invalidf("unknown parameter %.40q; a snapshot takes none", key)
		}
	}
	s, err := d.findSnapshot(ctx, snapshotID(req.Name))
	switch {
	case err != nil:
	case s.Source != req.SourceVolumeId:
		return nil, errs.E("", errs.Exist, "a snapshot of "+s.Source+" has that name", nil)
	case s.Ready:
		return &spec.CreateSnapshotResponse{Snapshot: s.describe()}, nil
	default: // left by an interrupted call
		err = d.removeSnapshot(ctx, s)
	}
	if ignoreNotExist(err) != nil {
		return nil, err
	}
	s = &snapshot{ID: snapshotID(req.Name), Source: req.SourceVolumeId, Created: time.Now().UTC()}
	err = d.takeSnapshot(ctx, s)
	return &spec.CreateSnapshotResponse{Snapshot: s.describe()}, err
}

func (d *driver) takeSnapshot(ctx context.Context, s *snapshot) error {
	source, err := d.find(ctx, s.Source)
	if err != nil {
		return err
	}
	if s.Path, err = d.subtreeOf(ctx, s.Source); err != nil {
		return err
	}
	if err := d.checkRestorable(ctx, source); err != nil {
		return err
	}
	if err := d.saveSnapshot(ctx, s); err != nil {
		return err
	}
	if source.drive != "" {
		_, err = d.Meta.Fork(ctx, source.drive, s.fork().drive)
	} else {
		_, _, err = d.Volumes.Catalog.Fork(ctx, source.volume, s.fork().volume, volumes.ForkOptions{})
	}
	if err == nil {
		s.Size, err = d.capacity(ctx, s.fork())
	}
	if err != nil {
		return errors.Join(err, d.removeSnapshot(ctx, s))
	}
	s.Ready = true
	return d.saveSnapshot(ctx, s)
}

// checkRestorable refuses a source whose snapshot, itself a fork, could not be forked.
func (d *driver) checkRestorable(ctx context.Context, source target) error {
	drive := source.drive
	if drive == "" {
		v, err := d.Volumes.Catalog.Get(ctx, source.volume)
		if err != nil {
			return err
		}
		drive = meta.HiddenDrive(v.UID)
	}
	h, err := d.Meta.History(ctx, drive, false)
	if err != nil || len(h.Ancestors)+2 <= meta.MaxForkDepth { // any cluster allows that
		return err
	}
	m, err := d.Meta.Map(ctx)
	if err != nil {
		return err
	}
	return checkDepth(source, len(h.Ancestors), m.ClusterVersion)
}

func checkDepth(source target, depth int, version meta.ClusterVersion) error {
	if limit := meta.ForkDepthLimit(version); depth+2 > limit {
		why := fmt.Sprintf("%s is %d forks deep; restoring its snapshot would exceed the limit of %d", source.id(), depth, limit)
		return errs.E("", errs.TooBig, why, nil).WithHint("copy its files to a new claim")
	}
	return nil
}

// DeleteSnapshot implements spec.ControllerServer.
func (d *driver) DeleteSnapshot(ctx context.Context, req *spec.DeleteSnapshotRequest) (*spec.DeleteSnapshotResponse, error) {
	s, err := d.findSnapshot(ctx, req.SnapshotId)
	if err == nil {
		err = d.removeSnapshot(ctx, s)
	}
	return &spec.DeleteSnapshotResponse{}, ignoreNotExist(err)
}

func (d *driver) removeSnapshot(ctx context.Context, s *snapshot) error {
	s.Ready = false
	err := d.saveSnapshot(ctx, s)
	if err != nil {
		return err
	}
	if fork := s.fork(); fork.drive != "" {
		err = d.Meta.Leader(ctx, 0, meta.CallDelete, &meta.DriveCall{Name: fork.drive}, &meta.Empty{})
	} else {
		_, err = d.Volumes.Catalog.Delete(ctx, fork.volume, false)
	}
	if ignoreNotExist(err) != nil {
		return err
	}
	return record.Delete(ctx, d.Meta, snapshotPrefix+s.ID, s.revision)
}

// ListSnapshots implements spec.ControllerServer. A token is the first id of a page.
func (d *driver) ListSnapshots(ctx context.Context, req *spec.ListSnapshotsRequest) (*spec.ListSnapshotsResponse, error) {
	if req.MaxEntries < 0 {
		return nil, errs.Invalidf("max_entries cannot be negative")
	} else if req.StartingToken != "" && !snapshotIDForm.MatchString(req.StartingToken) {
		return nil, errs.E("", errs.Again, "invalid starting_token", nil).WithHint("start the list again")
	}
	all, err := d.snapshots(ctx, req.SnapshotId)
	reply := new(spec.ListSnapshotsResponse)
	for _, s := range all {
		if !s.Ready || s.ID < req.StartingToken || req.SourceVolumeId != "" && s.Source != req.SourceVolumeId {
			continue
		}
		if req.MaxEntries > 0 && len(reply.Entries) == int(req.MaxEntries) {
			reply.NextToken = s.ID
			break
		}
		reply.Entries = append(reply.Entries, &spec.ListSnapshotsResponse_Entry{Snapshot: s.describe()})
	}
	return reply, err
}

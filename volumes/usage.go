package volumes

import (
	"context"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// Usage returns the bytes stored in each volume, by UID.
func (c *Catalog) Usage(ctx context.Context) (map[string]uint64, error) {
	drives, err := c.allReports(ctx)
	if err != nil {
		return nil, err
	}
	used := map[string]uint64{}
	for uid, d := range drives {
		used[uid] = d.Bytes
	}
	return used, nil
}

// Space is what a volume and its snapshots take, in bytes per copy.
type Space struct {
	Use       *meta.SpaceUse    // nil if the servers are too old
	FamilyS3  map[string]uint64 // see meta.DriveHistory
	Snapshots []Snapshot
}

// Space measures a volume, which reads the extents of all its relatives.
func (c *Catalog) Space(ctx context.Context, v *Volume) (Space, error) {
	family, err := c.meta.History(ctx, v.driveName(), true)
	if err != nil {
		return Space{}, v.explain(err)
	}
	snapshots, err := decodeSnapshots(family)
	return Space{family.Space, family.FamilyS3, snapshots}, err
}

// Report is what the leader of its drive group knows about a volume.
type Report struct {
	meta.DriveUse
	Session meta.SessionID    // 0 if it has none
	Log     meta.WriteLogInfo // zero unless one is open
}

// Reports has the Report of each volume, by UID.
type Reports map[string]Report

// Reports asks about the given volumes, and may include others. If a drive group fails,
// it returns the rest with the error.
func (c *Catalog) Reports(ctx context.Context, volumes ...*Volume) (Reports, error) {
	switch len(volumes) {
	case 0:
		return nil, nil
	case 1:
		drive, err := c.drive(ctx, volumes[0])
		if errs.Is(err, errs.NotExist) { // it is being created or deleted
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		return c.reportsIn(ctx, meta.GroupCall{Brief: true, Only: &[]meta.DriveID{drive.ID}}, drive.Group)
	}
	return c.allReports(ctx)
}

func (c *Catalog) allReports(ctx context.Context) (Reports, error) {
	m, err := c.meta.Map(ctx)
	if err != nil {
		return nil, err
	}
	var hidden meta.HiddenDrivesReply
	err = c.meta.Leader(ctx, 0, meta.CallHiddenDrives, &meta.Empty{}, &hidden)
	if err != nil && !errs.Is(err, errs.Unsupported) { // servers before release 0.7 report on all drives
		return nil, err
	}
	return c.reportsIn(ctx, meta.GroupCall{Brief: err == nil, Only: &hidden.IDs}, m.DriveGroups()...)
}

func (c *Catalog) reportsIn(ctx context.Context, call meta.GroupCall, ids ...uint32) (Reports, error) {
	groups, err := metaclient.AskGroups(ctx, c.meta, ids, func(ctx context.Context, group uint32) (*meta.GroupReply, error) {
		own := call
		own.Group = group
		return c.meta.Group(ctx, own)
	})
	reports := Reports{}
	for _, g := range groups {
		sessions, logs := map[meta.DriveID]meta.SessionID{}, map[string]meta.WriteLogInfo{}
		for _, s := range g.Sessions {
			sessions[s.Drive] = s.ID
		}
		for _, log := range g.WriteLogs {
			logs[log.Drive] = log
		}
		for _, d := range g.Drives {
			if uid, ok := strings.CutPrefix(d.Name, meta.HiddenDrive("")); ok {
				reports[uid] = Report{d, sessions[d.ID], logs[d.Name]}
			}
		}
	}
	return reports, err
}

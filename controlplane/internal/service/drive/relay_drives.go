package drive

import (
	"context"
	"slices"

	"agentdrive/controlplane/lifetime"
	"agentdrive/controlplane/object"
	"agentdrive/internal/errs"
	"agentdrive/internal/remote"
	"agentdrive/metaserver/meta"
)

// clusterVersion returns only the part of the map that says which calls the servers know.
func (c relay) clusterVersion(ctx context.Context, _ *meta.MapCall) (meta.MapReply, error) {
	m, err := c.Meta.Map(ctx)
	if err != nil {
		return meta.MapReply{}, err
	}
	return meta.MapReply{ClusterVersion: m.ClusterVersion}, nil
}

func (c relay) findDrive(ctx context.Context, call *meta.DriveCall) (d meta.DriveInfo, _ error) {
	_, clusterName, err := c.openVersion(ctx, c.req, call.Name, toDescribe)
	if err == nil {
		d, err = c.Cluster.Find(ctx, clusterName)
	}
	d.Name = call.Name
	return d, err
}

// ownDrives returns the drives of the workspace, with the names that they have there.
func (c relay) ownDrives(ctx context.Context) (own []meta.DriveInfo, _ error) {
	names, err := c.namesByID(ctx, c.req.Workspace)
	if err != nil {
		return nil, err
	}
	all, err := c.Cluster.List(ctx)
	for _, d := range all {
		if d.Name = names[d.ID]; d.Name != "" {
			own = append(own, d)
		}
	}
	return own, err
}

func (c relay) listDrives(ctx context.Context, _ *meta.DrivesCall) (reply meta.DrivesReply, err error) {
	if err = c.sync(ctx, c.req.Workspace, ""); err == nil {
		reply.Drives, err = c.ownDrives(ctx)
	}
	return reply, err
}

// groupUsage returns the sizes and settings of the workspace's drives in a group, and of the snapshots that the request names.
func (c relay) groupUsage(ctx context.Context, call *meta.GroupCall) (reply meta.GroupReply, _ error) {
	if call.Drive != 0 {
		return c.driveUsage(ctx, call)
	}
	own, err := c.ownDrives(ctx)
	if err != nil || !slices.ContainsFunc(own, func(d meta.DriveInfo) bool { return d.Group == call.Group }) {
		return reply, err
	}
	group, err := c.Meta.Group(ctx, meta.GroupCall{Group: call.Group})
	if err != nil {
		return reply, err
	}
	ids := map[meta.DriveID]bool{}
	for _, d := range own {
		ids[d.ID] = true
	}
	for id := range c.names { // a snapshot has its own ID
		if id := meta.DriveID(id); id.IsSnapshot() {
			if _, err := c.byID(ctx, id, toDescribe); err != nil {
				return reply, err
			}
			ids[id] = true
		}
	}
	return publicUsage(group.Drives, ids), nil
}

func (c relay) driveUsage(ctx context.Context, call *meta.GroupCall) (reply meta.GroupReply, _ error) {
	if _, err := c.byID(ctx, call.Drive, toDescribe); err != nil {
		return reply, err
	}
	group, err := c.Meta.Group(ctx, meta.GroupCall{Group: call.Group, Drive: call.Drive})
	if err != nil {
		return reply, err
	}
	return publicUsage(group.Drives, map[meta.DriveID]bool{call.Drive: true}), nil
}

// publicUsage hides only the drive's name in the cluster, and the names of the operator's buckets.
func publicUsage(all []meta.DriveUse, ids map[meta.DriveID]bool) (reply meta.GroupReply) {
	for _, u := range all {
		if !ids[u.ID] {
			continue
		}
		u.Name = ""
		if t := u.Tiers; t != nil {
			t.Buckets, t.Blocked = nil, ""
			if t.Policy.Bucket != "" {
				t.Policy.Bucket = "s3://(hidden)"
			}
		}
		reply.Drives = append(reply.Drives, u)
	}
	return reply
}

// forkStates leaves out the drives of other workspaces. Like a drive's size, its state is part of the workspace's list.
func (c relay) forkStates(ctx context.Context, call *meta.ForkStatesCall) (reply meta.ForkStatesReply, _ error) {
	var terms []string
	for _, id := range call.Drives {
		terms = append(terms, idTerm(id))
	}
	own, err := c.indexed().Find(ctx, c.req.Workspace, 1, terms...)
	call.Drives = nil
	for _, r := range own {
		call.Drives = append(call.Drives, r.Status.Drive)
	}
	if err == nil && len(call.Drives) > 0 {
		err = c.Meta.Leader(ctx, call.Group, c.method, call, &reply)
	}
	return reply, err
}

func (c relay) lifetimes(ctx context.Context, call *remote.LifetimesCall) (map[meta.DriveID]lifetime.Lifetime, error) {
	all := map[meta.DriveID]lifetime.Lifetime{}
	if call.Prefix != "" {
		r, err := c.Drives.Get(ctx, c.req.Workspace, call.Prefix)
		if err == nil {
			all[r.Status.Drive] = lifetimeOf(r)
		}
		return all, ignoreNotExist(err)
	}
	return all, c.Drives.Each(ctx, c.req.Workspace, func(r *resource) error {
		all[r.Status.Drive] = lifetimeOf(r)
		return nil
	})
}

// dirQuotas leaves out the directories that the account may not read.
func (c relay) dirQuotas(ctx context.Context, call *meta.GroupDriveCall) (reply meta.DirQuotasReply, _ error) {
	r, err := c.byID(ctx, call.Drive, toDescribe)
	if err != nil {
		return reply, err
	}
	granted, err := c.allowed(ctx, c.req, r, toUseFiles)
	if errs.Is(err, errs.Access) {
		return reply, nil
	} else if err != nil {
		return reply, err
	}
	reply, err = forward[meta.DirQuotasReply](ctx, c, r, &call.Group, call)
	reply.Quotas = slices.DeleteFunc(reply.Quotas, func(q meta.DirQuota) bool { return !granted.covers(q.Path) })
	return reply, err
}

func (c relay) createDrive(ctx context.Context, call *meta.DriveCall) (meta.DriveInfo, error) {
	c.req.Body = &Drive{Metadata: object.Metadata{Name: call.Name}}
	if _, err := c.create(ctx, c.req); err != nil {
		return meta.DriveInfo{}, err
	}
	return c.findDrive(ctx, call)
}

// deleteDrive refuses a mounted drive unless the call forces it, which the REST route always does.
func (c relay) deleteDrive(ctx context.Context, call *meta.DriveCall) (reply meta.Empty, _ error) {
	c.req.Path = map[string]string{"driveName": call.Name}
	r, err := c.open(ctx, c.req, toDelete)
	if err != nil {
		return reply, err
	}
	if call.Only != 0 && call.Only != r.Status.Drive {
		return reply, nil
	}
	if err := c.Meta.DeleteDrive(ctx, meta.DriveCall{Name: c.info(r).Name, Force: call.Force, Only: r.Status.Drive}); err != nil {
		return reply, err
	}
	return reply, c.forget(ctx, r)
}

func (c relay) forkDrive(ctx context.Context, call *meta.ForkCall) (meta.DriveInfo, error) {
	_, snapshot, atSnapshot := meta.SplitSnapshot(call.From)
	if err := meta.CheckSnapshotName(snapshot); atSnapshot && err != nil {
		return meta.DriveInfo{}, err
	}
	parent, _, err := c.openVersion(ctx, c.req, call.From, toFork)
	if err == nil {
		_, err = ForkAs(ctx, c.Service, c.req.Principal, c.info(parent), DriveFork{TargetName: call.Name, SnapshotID: snapshot})
	}
	if err != nil {
		return meta.DriveInfo{}, err
	}
	return c.findDrive(ctx, &meta.DriveCall{Name: call.Name})
}

// driveFamily leaves out relatives in other workspaces, and the operator's buckets.
func (c relay) driveFamily(ctx context.Context, call *meta.HistoryCall) (h meta.DriveHistory, _ error) {
	r, err := c.byID(ctx, call.Drive, toDescribe)
	if err != nil {
		return h, err
	}
	if h, err = forward[meta.DriveHistory](ctx, c, r, &call.Group, call); err != nil {
		return h, err
	}
	ancestors, err := c.visibleAncestors(ctx, c.req.Workspace, h.Ancestors)
	var forks []DriveRelative
	if err == nil && len(h.Forks) > 0 {
		forks, err = c.visibleForks(ctx, r)
	}
	h.Ancestors, h.Forks, h.FamilyS3 = h.Ancestors[:len(ancestors)], nil, nil
	for i, a := range ancestors {
		h.Ancestors[i].Drive = a.Name
	}
	for _, f := range forks {
		h.Forks = append(h.Forks, f.Name)
	}
	for i := range h.Snapshots {
		h.Snapshots[i].Note = ""
	}
	return h, err
}

// driveSource tells whether a drive's data is in a bucket, but not in which: the bucket is the operator's.
func (c relay) driveSource(ctx context.Context, call *meta.SourceCall) (meta.SourceReply, error) {
	reply, err := forwardIf[meta.SourceReply](ctx, c, toDescribe, call.Drive, &call.Group, call)
	if reply.Source != nil {
		reply.Source.Location, reply.Source.Mirror, reply.Source.Service = "", 0, meta.DriveSource{}.Service
	}
	reply.Blocked = ""
	return reply, err
}

func (c relay) takeSnapshot(ctx context.Context, call *meta.SnapshotCall) (meta.SnapshotInfo, error) {
	call.Note = ""
	return forwardIf[meta.SnapshotInfo](ctx, c, toManageSnapshots, call.Drive, &call.Group, call)
}

func (c relay) dropSnapshot(ctx context.Context, call *meta.SnapshotCall) (reply meta.Empty, _ error) {
	r, err := c.byID(ctx, call.Drive, toManageSnapshots)
	if err != nil {
		return reply, err
	}
	call.Group = r.Status.Group
	return reply, c.Meta.DeleteSnapshotWith(ctx, *call)
}

func (c relay) scheduleSnapshots(ctx context.Context, call *meta.ScheduleCall) (meta.Empty, error) {
	return forwardIf[meta.Empty](ctx, c, toManageSnapshots, call.Drive, &call.Group, call)
}

func (c relay) keepHistory(ctx context.Context, call *meta.SetHistoryCall) (meta.Empty, error) {
	return forwardIf[meta.Empty](ctx, c, toManageHistory, call.Drive, &call.Group, call)
}

func (c relay) limitHistory(ctx context.Context, call *meta.LimitHistoryCall) (meta.Empty, error) {
	return forwardIf[meta.Empty](ctx, c, toManageHistory, call.Drive, &call.Group, call)
}

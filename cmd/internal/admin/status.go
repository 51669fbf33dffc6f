package admin

import (
	"cmp"
	"context"
	"path"
	"slices"
	"time"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

// Status implements cli.Cluster.
func (c *Client) Status(ctx context.Context) (Status, error) {
	v, err := health.Look(ctx, c.mc, c.key)
	if err != nil {
		return Status{}, err
	}
	st := c.summarize(v)
	all, reports, err := inventory(ctx, c.mc, v)
	st.HoldingsErr = err
	if err == nil {
		st.addVolumes(all, reports, time.Now())
	}
	st.judge()
	return st, nil
}

// Health implements cli.Cluster.
func (c *Client) Health(ctx context.Context) (Status, error) {
	v, err := health.Check(ctx, c.mc, c.key)
	if err != nil {
		return Status{}, err
	}
	st := c.summarize(v)
	st.judge()
	return st, nil
}

// judge fills in what follows from the problems.
func (st *Status) judge() {
	for _, p := range st.Problems {
		st.Degraded = append(st.Degraded, p.Cause)
	}
	st.Healthy = len(st.Problems) == 0
}

func (c *Client) summarize(v *health.View) Status {
	st := Status{
		Version: c.version, Cluster: v.Map.Cluster, ClusterVersion: uint32(max(v.Map.ClusterVersion, meta.ClusterV1)),
		Problems: v.Problems(), Serving: v.Serving(), OutOfSpace: v.OutOfSpace(), VersionRising: v.VersionRising(),
		Servers: servers(v), Drives: drives(v), Mounts: mounts(v),
		Copies: v.Map.Copies, DownAfterSeconds: uint64(v.Map.DownAfter.Seconds()), Rebalance: rebalance(v),
	}
	st.CompressAfterSeconds = uint64(v.Map.Compression().Seconds())
	st.DriveGroups = DriveGroups{Count: v.Map.Groups, Replicas: len(v.Meta), Size: meta.DefaultGroupSize}
	if l := v.Map.Layout; l != nil {
		st.DriveGroups.Replicas, st.DriveGroups.Size = min(int(l.Replicas), len(v.Meta)), l.GroupSize
	}
	st.Operations, st.CutHistories = driveOperations(v), cutHistories(v)
	st.DrivesIncomplete, st.Replayed = v.ListsLate, replayed(v)
	for _, g := range v.Groups {
		if g.Reply != nil {
			st.Repair.Blocks += g.Reply.Repair.Blocks
			st.Repair.Bytes += g.Reply.Repair.Bytes
			st.VolumesConverting = st.VolumesConverting || slices.ContainsFunc(g.Reply.Drives, isConvertingVolume)
		}
	}
	return st
}

// replayed sums the log positions that the replicas have applied, if one of them has more of its log to apply.
func replayed(v *health.View) (sum uint64) {
	behind := false
	for _, s := range v.Meta {
		if s.Reply == nil {
			continue
		}
		for _, g := range s.Reply.Groups {
			sum, behind = sum+g.Applied, behind || g.Applied < g.Last
		}
	}
	if !behind {
		return 0
	}
	return sum
}

func spaceOf(disk *meta.DiskUse) *Space {
	if disk == nil {
		return nil
	}
	return &Space{Used: disk.Used, Live: disk.Live, Free: disk.Free}
}

func servers(v *health.View) []Server {
	list := []Server{}
	for _, s := range v.Meta {
		srv := Server{Role: cluster.Metaserver, ID: s.ID, Address: s.Address, State: StateDown, Groups: []Group{}}
		srv.Membership = v.MetaMembership(s.ID)
		if s.Reply != nil {
			srv.State, srv.Pid, srv.Version = StateUp, s.Reply.PID, s.Reply.Version
			srv.Space, srv.Domain = spaceOf(s.Reply.Disk), s.Reply.Domain
			for _, g := range s.Reply.Groups {
				leads := g.State == "leader"
				srv.Groups = append(srv.Groups, Group{ID: g.Group, Leader: leads})
				srv.Leader = srv.Leader || leads && g.Group == 1
			}
		}
		list = append(list, srv)
	}
	slices.SortFunc(list, func(a, b Server) int { return cmp.Compare(a.ID, b.ID) })
	for i, s := range v.Chunks {
		srv := Server{Role: cluster.Chunkserver, ID: s.ID, Address: s.Address, State: StateDown, Groups: []Group{}}
		info := v.Map.ChunkServers[i]
		srv.Membership, srv.Domain = string(v.Map.StateOf(meta.ChunkRef(info.ID))), path.Join(info.Zone, info.Rack, info.Host)
		if s.Status != nil {
			srv.State = StateUp
			srv.Space = &Space{Used: s.Status.Used, Live: s.Status.Live, Free: s.Status.Free, Saved: s.Status.Saved}
		}
		if s.Report != nil {
			srv.Version = s.Report.Version
		}
		list = append(list, srv)
	}
	return list
}

func drives(v *health.View) []Drive {
	use := map[meta.DriveID]meta.DriveUse{}
	for _, g := range v.Groups {
		if g.Reply != nil {
			for _, d := range g.Reply.Drives {
				use[d.ID] = d
			}
		}
	}
	list := []Drive{}
	for _, d := range v.Drives {
		u, known := use[d.ID]
		list = append(list, Drive{
			Name: d.Name, ID: uint64(d.ID), Group: d.Group, UsageUnknown: !known,
			Bytes: u.Bytes, Files: u.Files, MaxBytes: u.MaxBytes, MaxFiles: u.MaxFiles, Limits: u.Limits, Tiers: NewTiers(u.Tiers),
			Retention: NewRetention(u.Space),
		})
	}
	return list
}

func mounts(v *health.View) []Mount {
	names := map[meta.DriveID]string{}
	for _, d := range v.Drives {
		names[d.ID] = d.Name
	}
	list := []Mount{}
	for _, g := range v.Groups {
		if g.Reply == nil {
			continue
		}
		for _, d := range g.Reply.Drives {
			if d.ID.IsSnapshot() {
				names[d.ID] = d.Name
			}
		}
		for _, s := range g.Reply.Sessions {
			m := Mount{
				Name: meta.MountName(s.Workload, s.Client), Drive: names[s.Drive], Path: s.Path, Dir: s.Client.Dir, Pid: int(s.Client.PID),
				Session: uint64(s.ID), Mode: s.Mode.String(), State: mountd.StateMounted,
			}
			list = append(list, m)
		}
	}
	return list
}

// rebalance sums up the groups' reports.
func rebalance(v *health.View) (sum Rebalance) {
	sum.Groups = !v.GroupsBalanced()
	for _, g := range v.Groups {
		if g.Reply == nil || g.Reply.Rebalance == nil || g.Reply.Rebalance.Blocks == 0 {
			continue
		}
		r := g.Reply.Rebalance
		sum.Blocks, sum.Bytes = sum.Blocks+r.Blocks, sum.Bytes+r.Bytes
		if r.Blocked != "" {
			sum.Blocked = r.Blocked
		} else if r.BytesPerSecond > 0 {
			sum.SecondsLeft = max(sum.SecondsLeft, r.Bytes/r.BytesPerSecond+1)
		}
	}
	return sum
}

const holdingsTimeout = 2 * time.Second

// inventory returns the volumes. It does not wait for a group that has no leader.
func inventory(ctx context.Context, mc *metaclient.Client, v *health.View) ([]*volumes.Volume, volumes.Reports, error) {
	if slices.ContainsFunc(v.Groups, func(g health.GroupView) bool { return g.Reply == nil }) {
		return nil, nil, errs.E("", errs.Unavailable, "a group does not answer", nil)
	}
	if v.Map.ClusterVersion < meta.GateVolumes || v.Map.Unconfirmed { // it cannot have volumes
		return nil, nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, holdingsTimeout)
	defer cancel()
	return volumes.Inventory(ctx, mc)
}

package console

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

const maxUsageNames = 200

// DriveUsage tells how a drive is used.
type DriveUsage struct {
	Name       string  `json:"name"`
	Bytes      uint64  `json:"bytes"`
	Files      uint64  `json:"files"`
	MaxBytes   uint64  `json:"maxBytes,omitempty"`
	MaxFiles   uint64  `json:"maxFiles,omitempty"`
	MountCount int     `json:"mountCount"`
	Mounts     []Mount `json:"mounts,omitempty" doc:"Omitted in lists"`
	Throughput []Rate  `json:"throughput" doc:"Oldest first; sampled only while these routes are called"`

	MaxOps       uint64        `json:"maxOps,omitempty" doc:"Per second"`
	MaxBandwidth uint64        `json:"maxBandwidth,omitempty" doc:"Bytes per second"`
	Activity     meta.Activity `json:"activity"`
	Unknown      bool          `json:"unknown,omitempty" doc:"In lists: its drive group does not answer, so the figures are zero"`
}

// Workload names a sandbox, agent, function or job.
type Workload struct {
	Type string `json:"type"`
	Name string `json:"name"`
}

// Mount is a session with a drive.
type Mount struct {
	Name      string    `json:"name,omitempty" doc:"As in commands and lists of locks. On a host, shown only to those who may see the cluster"`
	Workload  *Workload `json:"workload,omitempty" doc:"Absent for a mount on a host"`
	Host      string    `json:"host,omitempty" doc:"Shown only to those who may see the cluster"`
	MountPath string    `json:"mountPath,omitempty" doc:"On a host, shown only to those who may see the cluster"`
	DrivePath string    `json:"drivePath"`
	Mode      string    `json:"mode"`
	Since     time.Time `json:"since"`

	Activity meta.Activity `json:"activity"`
}

// groupUsage is what the leader of a group reports.
type groupUsage struct {
	*meta.GroupReply
	drives map[meta.DriveID]meta.Activity
	mounts map[meta.SessionID]meta.Activity
}

func (s *Service) groupUsage(ctx context.Context, group uint32, only ...meta.DriveID) (*groupUsage, error) {
	reply, err := s.Storage.Meta.Group(ctx, meta.GroupCall{Group: group, Brief: true, Only: &only})
	if err != nil {
		return nil, err
	}
	drives, err := s.Storage.Meta.Activity(ctx, group)
	if err != nil && !errs.Is(err, errs.Version) {
		return nil, err
	}
	g := &groupUsage{reply, map[meta.DriveID]meta.Activity{}, map[meta.SessionID]meta.Activity{}}
	for _, d := range drives {
		g.drives[d.ID] = d.Activity
		for _, m := range d.Mounts {
			g.mounts[m.Session] = m.Activity
		}
	}
	return g, nil
}

func sessionsOf(d meta.DriveInfo, g *groupUsage) (sessions []meta.SessionInfo) {
	for _, s := range g.Sessions {
		if s.Drive == d.ID && s.Client.Dir != FilesSession {
			sessions = append(sessions, s)
		}
	}
	return sessions
}

func usageOf(name string, d meta.DriveInfo, g *groupUsage, recent samples) DriveUsage {
	u := DriveUsage{Name: name, MountCount: len(sessionsOf(d, g)), Throughput: recent.of(d.ID), Activity: g.drives[d.ID]}
	if i := slices.IndexFunc(g.Drives, func(use meta.DriveUse) bool { return use.ID == d.ID }); i >= 0 {
		use := g.Drives[i]
		u.Bytes, u.Files, u.MaxBytes, u.MaxFiles = use.Bytes, use.Files, use.MaxBytes, use.MaxFiles
		u.MaxOps, u.MaxBandwidth = use.Limits.MaxOps, use.Limits.MaxBandwidth
	}
	return u
}

func (s *Service) getUsage(ctx context.Context, req *api.Request) (any, error) {
	name := req.Path["driveName"]
	d, err := s.FindDrive(ctx, req.Workspace, name)
	if err != nil {
		return nil, err
	}
	g, err := s.groupUsage(ctx, d.Group, d.ID)
	if err != nil {
		return nil, err
	}
	workloads, err := s.Workloads(ctx, req.Workspace)
	if err != nil {
		return nil, err
	}
	u := usageOf(name, d, g, s.traffic.recent(ctx, s.Storage.Meta))
	for _, session := range sessionsOf(d, g) {
		m := Mount{DrivePath: session.Path, Mode: session.Mode.String(), Since: time.Unix(0, session.Opened).UTC(), Activity: g.mounts[session.ID]}
		if s.isOperator(req.Principal) {
			m.Host, m.MountPath = session.Client.Host, session.Client.Dir
			m.Name = meta.MountName(session.Workload, session.Client)
		}
		id, mountPath, _ := strings.Cut(session.Client.Dir, ":") // as the mount daemon of sandboxes reports it
		if w, ok := workloads[id]; ok {
			m.Workload, m.MountPath = &w, mountPath
			m.Name = meta.MountName(w.Type+"/"+w.Name, session.Client)
		}
		u.Mounts = append(u.Mounts, m)
	}
	return u, nil
}

func (s *Service) listUsage(ctx context.Context, req *api.Request) (any, error) {
	names := strings.Split(req.Query.Get("drives"), ",")
	if names[0] == "" || len(names) > maxUsageNames {
		return nil, errs.E("", errs.Invalid, "set drives to 1 to 200 names, separated by commas", nil)
	}
	recent := s.traffic.recent(ctx, s.Storage.Meta)
	recent = recent[max(0, len(recent)-1):]
	var drives []meta.DriveInfo
	byGroup := map[uint32][]meta.DriveID{}
	for _, name := range names {
		d, err := s.FindDrive(ctx, req.Workspace, name)
		if errs.Is(err, errs.NotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		d.Name = name
		drives, byGroup[d.Group] = append(drives, d), append(byGroup[d.Group], d.ID)
	}
	groups, err := metaclient.AskGroups(ctx, s.Storage.Meta, slices.Collect(maps.Keys(byGroup)), func(ctx context.Context, group uint32) (*groupUsage, error) {
		return s.groupUsage(ctx, group, byGroup[group]...)
	})
	if err != nil && len(groups) == 0 {
		return nil, err
	}
	list := []DriveUsage{}
	for _, d := range drives {
		if g := groups[d.Group]; g != nil {
			list = append(list, usageOf(d.Name, d, g, recent))
		} else {
			list = append(list, DriveUsage{Name: d.Name, Throughput: []Rate{}, Unknown: true})
		}
	}
	return list, nil
}

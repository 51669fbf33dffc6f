package roles

import (
	"context"
	"path"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/mountd"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// connection is a cli.Cluster.
type connection struct {
	version string
	mc      *metaclient.Client
	key     *trust.Key
}

// Connect returns a client of the cluster whose metadata servers listen on
// servers.
func Connect(version string, servers []string, key *trust.Key) (cli.Cluster, error) {
	mc, err := metaclient.New(metaclient.Config{Servers: servers, Network: rpc.TCP{}, Key: key})
	if err != nil {
		return nil, err
	}
	return &connection{version, mc, key}, nil
}

// Close implements cli.Cluster.
func (c *connection) Close() error { return c.mc.Close() }

// Status implements cli.Cluster.
func (c *connection) Status(ctx context.Context) (cli.Status, error) {
	v, err := Look(ctx, c.mc, c.key)
	if err != nil {
		return cli.Status{}, err
	}
	st := cli.Status{
		Version: c.version, Cluster: v.Map.Cluster, ClusterVersion: uint32(max(v.Map.ClusterVersion, meta.ClusterV1)),
		Problems: v.Problems(), Serving: v.Serving(), OutOfSpace: v.OutOfSpace(),
		Servers: servers(v), Drives: drives(v), Mounts: mounts(v),
		Copies: v.Map.Copies, DownAfterSeconds: uint64(v.Map.DownAfter.Seconds()), Rebalance: v.rebalance(),
	}
	for _, p := range st.Problems {
		st.Degraded = append(st.Degraded, p.Cause)
	}
	st.Healthy = len(st.Problems) == 0
	st.Holdings, st.HoldingsErr = holdings(ctx, c.mc, v)
	for _, g := range v.Groups {
		if g.Reply != nil {
			st.Repair.Blocks += g.Reply.Repair.Blocks
			st.Repair.Bytes += g.Reply.Repair.Bytes
		}
	}
	return st, nil
}

func servers(v *View) []cli.Server {
	list := []cli.Server{}
	for _, s := range v.Meta {
		srv := cli.Server{Role: cluster.Metaserver, ID: s.ID, Address: s.Address, State: cli.StateDown, Groups: []cli.Group{}}
		srv.Membership = v.metaMembership(s.ID)
		if s.Reply != nil {
			srv.State, srv.Pid, srv.Version = cli.StateUp, s.Reply.PID, s.Reply.Version
			srv.Space = (*cli.Space)(s.Reply.Disk)
			for _, g := range s.Reply.Groups {
				leads := g.State == "leader"
				srv.Groups = append(srv.Groups, cli.Group{ID: g.Group, Leader: leads})
				srv.Leader = srv.Leader || leads && g.Group == 1
			}
		}
		list = append(list, srv)
	}
	for i, s := range v.Chunks {
		srv := cli.Server{Role: cluster.Chunkserver, ID: s.ID, Address: s.Address, State: cli.StateDown, Groups: []cli.Group{}}
		info := v.Map.ChunkServers[i]
		srv.Membership, srv.Domain = string(v.Map.StateOf(meta.ChunkRef(info.ID))), path.Join(info.Zone, info.Rack, info.Host)
		if s.Status != nil {
			srv.State = cli.StateUp
			srv.Space = &cli.Space{Used: s.Status.Used, Live: s.Status.Live, Free: s.Status.Free}
		}
		if s.Report != nil {
			srv.Version = s.Report.Version
		}
		list = append(list, srv)
	}
	return list
}

func drives(v *View) []cli.Drive {
	use := map[meta.DriveID]meta.DriveUse{}
	for _, g := range v.Groups {
		if g.Reply != nil {
			for _, d := range g.Reply.Drives {
				use[d.ID] = d
			}
		}
	}
	list := []cli.Drive{}
	for _, d := range v.Drives {
		u := use[d.ID]
		list = append(list, cli.Drive{
			Name: d.Name, ID: uint64(d.ID), Group: d.Group,
			Bytes: u.Bytes, Files: u.Files, MaxBytes: u.MaxBytes, MaxFiles: u.MaxFiles, Tiers: cli.NewTiers(u.Tiers),
		})
	}
	return list
}

func mounts(v *View) []cli.Mount {
	names := map[meta.DriveID]string{}
	for _, d := range v.Drives {
		names[d.ID] = d.Name
	}
	list := []cli.Mount{}
	for _, g := range v.Groups {
		if g.Reply == nil {
			continue
		}
		for _, s := range g.Reply.Sessions {
			m := cli.Mount{
				Drive: names[s.Drive], Path: s.Path, Dir: s.Client.Dir, Pid: int(s.Client.PID),
				Session: uint64(s.ID), Mode: s.Mode.String(), State: mountd.StateMounted,
			}
			list = append(list, m)
		}
	}
	return list
}

// CreateDrive implements cli.Cluster.
func (c *connection) CreateDrive(ctx context.Context, name string) (cli.Drive, error) {
	var info meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallCreate, &meta.DriveCall{Name: name}, &info); err != nil {
		return cli.Drive{}, err
	}
	return c.Drive(ctx, name)
}

// Drives implements cli.Cluster.
func (c *connection) Drives(ctx context.Context) ([]cli.Drive, error) {
	all, err := c.mc.Drives(ctx)
	if err != nil {
		return nil, err
	}
	groups := map[uint32]*meta.GroupReply{}
	list := []cli.Drive{}
	for _, d := range all {
		g := groups[d.Group]
		if g == nil {
			var err error
			if g, err = c.group(ctx, d.Group); err != nil {
				return nil, err
			}
			groups[d.Group] = g
		}
		list = append(list, withUse(d, g))
	}
	return list, nil
}

func (c *connection) group(ctx context.Context, id uint32) (*meta.GroupReply, error) {
	return c.mc.Group(ctx, meta.GroupCall{Group: id})
}

func withUse(d meta.DriveInfo, g *meta.GroupReply) cli.Drive {
	out := cli.Drive{Name: d.Name, ID: uint64(d.ID), Group: d.Group}
	for _, u := range g.Drives {
		if u.ID == d.ID {
			out.Bytes, out.Files = u.Bytes, u.Files
			out.MaxBytes, out.MaxFiles = u.MaxBytes, u.MaxFiles
			out.Tiers = cli.NewTiers(u.Tiers)
		}
	}
	return out
}

// Drive implements cli.Cluster.
func (c *connection) Drive(ctx context.Context, name string) (cli.Drive, error) {
	var d meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); err != nil {
		return cli.Drive{}, err
	}
	g, err := c.group(ctx, d.Group)
	if err != nil {
		return cli.Drive{}, err
	}
	return withUse(d, g), nil
}

// SetQuota implements cli.Cluster.
func (c *connection) SetQuota(ctx context.Context, name string, q cli.Quota) (cli.Drive, error) {
	var d meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); err != nil {
		return cli.Drive{}, err
	}
	call := &meta.QuotaCall{Group: d.Group, Drive: d.ID, MaxBytes: q.MaxBytes, MaxFiles: q.MaxFiles}
	if err := c.mc.Leader(ctx, d.Group, meta.CallSetQuota, call, &meta.Empty{}); err != nil {
		return cli.Drive{}, err
	}
	return c.Drive(ctx, name)
}

// Revoke implements cli.Cluster.
func (c *connection) Revoke(ctx context.Context, name string, tokens meta.Tokens) (int, error) {
	var d meta.DriveInfo
	if err := c.mc.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d); err != nil {
		return 0, err
	}
	return c.mc.Revoke(ctx, d, tokens, 0)
}

// DeleteDrive implements cli.Cluster.
func (c *connection) DeleteDrive(ctx context.Context, name string, force bool) error {
	return c.mc.Leader(ctx, 0, meta.CallDelete, &meta.DriveCall{Name: name, Force: force}, &meta.Empty{})
}

// Deps wires the verbs to the servers, the client and the filesystem.
func Deps(version string) cli.Deps {
	return cli.Deps{
		Version: version,
		Connect: func(servers []string, key *trust.Key) (cli.Cluster, error) { return Connect(version, servers, key) },
		Run:     Runner{Version: version}.Run,
		Serve:   Runner{Version: version}.Serve,

		ControlPlane: Runner{Version: version}.ControlPlane,
		EndSandboxes: Runner{Version: version}.EndSandboxes,
		ServeMounter: Runner{Version: version}.Mounter,
		NodeAgent:    Runner{Version: version}.NodeAgent,
		Proxy:        Runner{Version: version}.Proxy,
		Watch:        Watch,
		EndAbandoned: endAbandoned,
	}
}

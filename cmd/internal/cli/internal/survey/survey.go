//go:build linux

package survey

import (
	"cmp"
	"context"
	"slices"
	"time"

	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/cli/internal/display"
	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/health"
	"agentdrive/metaserver/meta"
)

// sandboxMounts are the drives in this host's sandboxes.
func sandboxMounts(ctx context.Context, d cluster.Dir) ([]admin.Mount, error) {
	all, err := roles.Mounter(d, nil).List(ctx)
	if errs.Is(err, errs.Timeout) {
		return nil, nil // it is busy; the servers know its sessions
	}
	var out []admin.Mount
	for _, m := range all {
		if m.ReadOnly {
			m.Mode = meta.ReadOnly
		}
		out = append(out, admin.Mount{
			Drive: m.Drive, Path: m.Path, Dir: m.Label(), Pid: m.Daemon, Session: m.Session,
			Mode: m.Mode.String(), State: m.State, Why: m.Why,
		})
	}
	return out, err
}

// Times of surveys.
const (
	Limit = 10 * time.Second       // for one look at the cluster
	Pause = 200 * time.Millisecond // between looks, while waiting for a state
)

// OnlyTooOld reports whether the only problem is that some servers are too old to be checked.
func OnlyTooOld(st *admin.Status) bool {
	return len(st.Problems) > 0 && !slices.ContainsFunc(st.Problems, func(p health.Problem) bool { return !p.TooOld })
}

// Look asks the servers and adds what this host knows. With an error there
// may still be a Status: of a local cluster that does not answer.
func Look(ctx context.Context, a *cli.App, in *cli.Input) (*admin.Status, error) {
	d, err := cli.DataDir(in)
	if err != nil {
		return nil, err
	}
	lctx, cancel := context.WithTimeout(ctx, Limit)
	defer cancel()
	var st admin.Status
	err = a.WithCluster(in, func(c cli.Cluster) error {
		st, err = c.Status(lctx)
		return err
	})
	if err != nil && !errs.Is(err, errs.Unavailable) && !errs.Is(err, errs.Timeout) {
		return nil, err
	}
	pctx, cancelPlane := context.WithTimeout(ctx, Limit) // the servers may have used up their time
	defer cancelPlane()
	if in.Servers == nil {
		config, cerr := cluster.Load(d)
		if cerr != nil {
			return nil, cerr
		}
		addServers(&st, d, config)
		st.State = plane.In(d).Look(pctx)
	} else if err != nil {
		return nil, err
	} else {
		st.State = planeBesideServers(pctx, d, in.Servers)
	}
	if err != nil {
		st.Version, st.Healthy, st.Serving = a.Version, false, false
		p := health.Problem{Cause: "no metaserver answers", Remedy: "run `agentdrive logs` to see why, and `agentdrive up` to start the cluster"}
		st.Degraded, st.Problems = append(st.Degraded, p.Cause), append(st.Problems, p)
	}
	for _, p := range []*health.Problem{planeDown(&st, d), st.NoNetwork, st.NoRuntime, st.HungDisk, ProbeProxy(ctx, &st.ControlPlane)} {
		if p != nil {
			st.Healthy, st.Degraded, st.Problems = false, append(st.Degraded, p.Cause), append(st.Problems, *p)
		}
	}
	if merr := addMounts(ctx, &st, d); merr != nil {
		return nil, merr
	}
	if verr := addVolumes(ctx, &st, d); verr != nil {
		return nil, verr
	}
	st.Degraded, st.Servers, st.Drives, st.Mounts = display.OrEmpty(st.Degraded), display.OrEmpty(st.Servers), display.OrEmpty(st.Drives), display.OrEmpty(st.Mounts)
	st.Problems = display.OrEmpty(st.Problems)
	return &st, err
}

// planeDown returns nil while the servers do not serve, because a control plane cannot start without them.
func planeDown(st *admin.Status, d cluster.Dir) *health.Problem {
	if !st.Serving || st.ControlPlane.State != plane.Down {
		return nil
	}
	return &health.Problem{
		Cause: "the control plane of this host does not answer",
		Remedy: "unless it is still starting, see why with `agentdrive logs controlplane` or under systemd with `journalctl -u agentdrive-controlplane`, and start it again; " +
			"if this host no longer runs one, remove " + plane.In(d).ConfigFile(),
	}
}

// planeBesideServers is the control plane's state for --servers. One that runs in a data directory without a cluster uses such servers.
func planeBesideServers(ctx context.Context, d cluster.Dir, servers []string) plane.State {
	if _, err := cluster.Load(d); errs.Is(err, errs.NotExist) {
		config, _ := plane.In(d).Load() // it is empty if no control plane has run here
		if st := plane.In(d).Look(ctx); st.ControlPlane.State == plane.Up || slices.Equal(config.Servers, servers) {
			return st
		}
	}
	return plane.Elsewhere()
}

// addServers adds pids, and the servers that the cluster does not know of
// because they never spoke to it.
func addServers(st *admin.Status, d cluster.Dir, config cluster.Config) {
	if st.Cluster == "" {
		st.Cluster = config.Cluster
	}
	for _, e := range config.Servers {
		i := slices.IndexFunc(st.Servers, func(s admin.Server) bool { return s.Role == e.Role && s.ID == e.ID })
		if i < 0 {
			i = len(st.Servers)
			st.Servers = append(st.Servers, admin.Server{Role: e.Role, ID: e.ID, Address: e.Address, State: admin.StateDown})
		}
		if st.Servers[i].Pid == 0 {
			st.Servers[i].Pid = d.Pid(e)
		}
	}
	slices.SortStableFunc(st.Servers, func(x, y admin.Server) int {
		return cmp.Or(cmp.Compare(y.Role, x.Role), cmp.Compare(x.ID, y.ID)) // metaservers first
	})
	for i := range st.Servers {
		st.Servers[i].Groups = display.OrEmpty(st.Servers[i].Groups)
	}
}

// addMounts merges the mounts of this host, those in sandboxes too, into the
// sessions that the servers know.
func addMounts(ctx context.Context, st *admin.Status, d cluster.Dir) error {
	local, err := mountd.Registry(d.Mounts()).List(ctx)
	if err != nil {
		return err
	}
	all, err := sandboxMounts(ctx, d)
	if err != nil {
		return err
	}
	for _, m := range local {
		all = append(all, admin.Mount{
			Drive: m.Drive, Path: m.Path, Dir: m.Dir, Pid: m.Pid, Session: m.Session, Mode: m.ActualMode().String(), State: m.State, Why: m.Why,
		})
	}
	for _, mine := range all {
		i := slices.IndexFunc(st.Mounts, func(o admin.Mount) bool {
			return mine.Session != 0 && o.Session == mine.Session && o.Drive == mine.Drive
		})
		if i < 0 {
			st.Mounts = append(st.Mounts, mine)
		} else {
			mine.Name = st.Mounts[i].Name
			st.Mounts[i] = mine
		}
	}
	return nil
}

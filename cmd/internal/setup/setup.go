// Package setup makes this host part of a cluster. It checks the host and its peers, then writes the
// environment files of the systemd units, starts the units and waits for the cluster.
//
// Nothing on the host changes until all checks have passed. Every later step can be repeated.
package setup

import (
	"cmp"
	"context"
	"os"
	"strings"
	"time"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
)

// Names of environment files, and of data directories.
const (
	metaserver   = cluster.Metaserver
	chunkserver  = cluster.Chunkserver
	client       = hostconfig.Client
	controlplane = hostconfig.ControlPlane
)

// Options describe what the host is to become. Without Hosts and Join, it stays in its cluster.
type Options struct {
	Config hostconfig.Dir
	Hosts  []Host // the founders of a new cluster
	Join   []Host // members of a running cluster
	Self   Host   // for Join; default: by the route to the cluster

	MountOnly, ControlPlane bool
	TakeOver                bool // the control plane replaces the leader on another host

	// These are absolute paths. The default is what the host uses already, or else what the units have.
	Data, KeyFile string

	Timeout time.Duration // for each wait for the cluster
	Note    func(string)  // reports progress
}

// installer is one run.
type installer struct {
	Options
	key     *trust.Key
	old     map[string]hostconfig.Settings // by the name of the file
	planned map[string]hostconfig.Settings // the changes; a file that is absent here keeps its unit as it is

	cluster string   // ID, in hex
	servers []string // addresses of its metadata servers
	self    localHost
	id      string // of this host's servers
	forming bool   // the cluster may still lack founders
	retired bool   // the cluster has removed this host's servers
}

func refuse(kind errs.Kind, text, hint string) error {
	return errs.E("", kind, text, nil).WithHint(hint)
}

// Run sets up the host. It returns when the cluster is serving, or is waiting for other hosts to be set up.
func Run(ctx context.Context, o Options) (Result, error) {
	if err := checkSystem(ctx); err != nil {
		return Result{}, err
	}
	s, err := newInstaller(o)
	if err != nil {
		return Result{}, err
	}
	for _, step := range []func(context.Context) error{s.keepControlPlane, s.plan, s.checkUnits, s.assignID, s.disableRetired, s.install} {
		if err := step(ctx); err != nil {
			return Result{}, err
		}
	}
	result, err := s.await(ctx)
	switch {
	case err != nil || !s.TakeOver:
		return result, err
	case !result.Serving:
		return result, refuse(errs.Unavailable, "this host is set up, but its control plane cannot take over while the cluster waits for "+strings.Join(result.WaitingFor, ", "),
			"set up those hosts, and then repeat this command")
	}
	return result, s.takeOver(ctx)
}

// keepControlPlane lets a run that names no hosts start an enabled control plane again, like the servers.
func (s *installer) keepControlPlane(ctx context.Context) error {
	if len(s.Hosts)+len(s.Join) > 0 || s.Data != "" || s.old[controlplane]["SERVERS"] == "" {
		return nil
	}
	state, err := stateOf(ctx, unitOf(controlplane))
	s.ControlPlane = s.ControlPlane || state.enablement == "enabled" && !state.isActive()
	return err
}

func (s *installer) takeOver(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	mc, err := connect(s.servers, s.key)
	if err != nil {
		return err
	}
	defer mc.Close()
	if err := roles.TakeOver(ctx, mc, plane.In(cluster.Dir(s.setting(controlplane, "DATA")))); err != nil {
		return err
	}
	s.Note("this host's control plane is the leader")
	return nil
}

var allFiles = []string{metaserver, chunkserver, controlplane, client}

func newInstaller(o Options) (_ *installer, err error) {
	s := &installer{Options: o, old: map[string]hostconfig.Settings{}, planned: map[string]hostconfig.Settings{}}
	for _, name := range allFiles {
		if s.old[name], err = o.Config.Read(name); err != nil {
			return nil, err
		}
	}
	s.KeyFile = cmp.Or(o.KeyFile, s.old[metaserver]["KEY"], s.old[client]["KEY"], string(o.Config)+"/cluster.key")
	s.key, err = trust.Load(s.KeyFile)
	if errs.Is(err, errs.NotExist) {
		err = refuse(errs.NotExist, "no cluster key at "+s.KeyFile,
			"copy it from another host of the cluster with `scp -p`; on the first host, create it with `agentdrive key "+s.KeyFile+"`")
	}
	return s, err
}

// files returns the planned files, in the order in which their units start.
func (s *installer) files() (names []string) {
	for _, name := range allFiles {
		if s.planned[name] != nil {
			names = append(names, name)
		}
	}
	return names
}

// setting returns what a variable is going to be.
func (s *installer) setting(file, variable string) string {
	if value, planned := s.planned[file][variable]; planned {
		return value
	}
	return s.old[file][variable]
}

// disableRetired keeps the units of removed servers from failing at every boot.
func (s *installer) disableRetired(ctx context.Context) error {
	if !s.retired {
		return nil
	}
	// A chunk server that is still handing over its blocks keeps running.
	if _, err := systemctl(ctx, "disable", unitOf(metaserver), unitOf(chunkserver)); err != nil {
		return err
	}
	_, _ = systemctl(ctx, "reset-failed", unitOf(metaserver), unitOf(chunkserver)) // fails for a unit that is not loaded any more
	s.Note("this host has been retired, so its servers' units are disabled; it can still mount drives")
	return nil
}

// install writes the configuration, and enables and starts the units.
func (s *installer) install(ctx context.Context) error {
	var units []string
	for _, name := range s.files() {
		if err := s.configure(ctx, name); err != nil {
			return err
		}
		units = append(units, unitOf(name))
	}
	if _, err := systemctl(ctx, append([]string{"enable"}, units...)...); err != nil { // also reloads the drop-ins
		return err
	}
	for _, name := range s.files() {
		if name == chunkserver && !s.forming {
			// Otherwise the cluster would place blocks on a host that it may not reach.
			if err := s.awaitMembership(ctx); err != nil {
				return err
			}
		}
		if err := s.start(ctx, unitOf(name)); err != nil {
			return err
		}
	}
	return nil
}

// configure stops a server whose settings change, so that an interruption cannot leave it running with the old ones.
func (s *installer) configure(ctx context.Context, name string) error {
	data, units := s.setting(name, "DATA"), []string{unitOf(name)}
	if name == controlplane {
		units = append(units, detachUnit(name))
	}
	for _, unit := range units {
		if err := requireMount(unit, data); err != nil {
			return err
		}
	}
	if name == client {
		if err := cluster.Dir(data).Make(); err != nil {
			return err
		}
	} else if s.changes(name) {
		if _, err := systemctl(ctx, "stop", unitOf(name)); err != nil {
			return err
		}
	}
	return s.Config.Update(name, s.planned[name])
}

func (s *installer) changes(name string) bool {
	for variable, value := range s.planned[name] {
		if value != s.old[name][variable] {
			return true
		}
	}
	return false
}

func (s *installer) start(ctx context.Context, unit string) error {
	state, err := stateOf(ctx, unit)
	if err != nil || state.isActive() {
		return err
	}
	if _, err := systemctl(ctx, "restart", unit); err != nil { // "start" would wait out the pause after a failure
		return unitFailure(ctx, unit, err)
	}
	s.Note("started " + unit)
	return nil
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

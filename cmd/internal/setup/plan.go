package setup

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"agentdrive/cmd/internal/cluster"
	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/cmd/internal/members"
	"agentdrive/cmd/internal/plane"
	"agentdrive/cmd/internal/roles"
	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
)

var serverRoles = []string{metaserver, chunkserver}

// plan decides on the settings, except for the ID of a joining host. It changes nothing.
func (s *installer) plan(ctx context.Context) (err error) {
	isFounder := s.old[metaserver]["ID"] != "" && s.old[metaserver]["JOIN"] == ""
	if len(s.Hosts)+len(s.Join) == 0 && isFounder && s.old[client]["SERVERS"] != "" && !s.hasFormed() {
		if s.Hosts, err = ParseHosts(s.Config.File(client), s.old[client]["SERVERS"]); err != nil {
			return err
		}
	}
	if len(s.Hosts) > 0 && !s.MountOnly {
		err = s.planFounder(ctx)
	} else {
		err = s.planMember(ctx)
	}
	if err != nil {
		return err
	}
	for _, name := range []string{client, controlplane} {
		if name == client || s.ControlPlane {
			s.planned[name] = hostconfig.Settings{"SERVERS": strings.Join(s.servers, ",")}
		}
	}
	if s.old[controlplane]["SERVERS"] != "" && s.ControlPlane && len(members.Clusters(s.dataOf(controlplane))) > 0 {
		delete(s.planned[controlplane], "SERVERS") // it follows the members by itself, and need not restart
	}
	for _, name := range s.files() {
		s.planned[name]["DATA"], s.planned[name]["KEY"] = s.dataOf(name), s.KeyFile
		if old := s.currentData(name); old != s.dataOf(name) && name != client && exists(old) {
			return refuse(errs.Refused, fmt.Sprintf("the data of this host is in %s, and not below %s", old, s.Data),
				fmt.Sprintf("leave out --data, or stop %s and move that directory to %s", unitOf(name), s.dataOf(name)))
		}
	}
	return nil
}

// currentData is the data directory that a unit has now. A new one goes beside that of the client.
func (s *installer) currentData(name string) string {
	clientData := cmp.Or(s.old[client]["DATA"], filepath.Join(hostconfig.DataRoot, client))
	if unitDefault := filepath.Join(hostconfig.DataRoot, name); s.old[name]["DATA"] == "" && exists(unitDefault) {
		return unitDefault
	}
	return cmp.Or(s.old[name]["DATA"], filepath.Join(filepath.Dir(clientData), name))
}

func (s *installer) dataOf(name string) string {
	if s.Data != "" {
		return filepath.Join(s.Data, name)
	}
	return s.currentData(name)
}

func (s *installer) planFounder(ctx context.Context) (err error) {
	if err := s.findSelf(ctx, s.Hosts); err != nil {
		return err
	}
	var peers []cluster.Peer
	var list []string
	for i, h := range s.Hosts {
		peers = append(peers, cluster.Peer{ID: uint32(i + 1), Address: h.metaAddress()})
		list = append(list, fmt.Sprintf("%d=%s", i+1, h.metaAddress()))
	}
	s.id, s.servers, s.cluster = fmt.Sprint(slices.Index(s.Hosts, s.self.Host)+1), metaAddresses(s.Hosts), roles.ClusterOfPeers(peers)
	if err := s.checkData(); err != nil {
		return err
	}
	s.planServers(strings.Join(list, ","))
	s.planned[metaserver]["JOIN"], s.planned[metaserver]["COPIES"] = "", ""
	if len(s.Hosts) == 1 {
		s.planned[metaserver]["COPIES"] = "1"
	}
	if s.forming = !s.hasFormed(); s.forming { // later, founders may be down or retired
		_, err = s.missingFounders(ctx)
	} else if view, down := s.findCluster(ctx); down == nil && s.isRemoved(view) {
		return s.errRetired()
	}
	return err
}

// isRemoved reports whether the cluster has removed the metadata server that has this host's ID.
func (s *installer) isRemoved(view *meta.MapReply) bool {
	return slices.ContainsFunc(view.Inactive, func(server meta.InactiveServer) bool {
		return server.Role == meta.MetaServer && fmt.Sprint(server.ID) == s.id && server.State == meta.ServerRemoved
	})
}

func (s *installer) errRetired() error {
	return refuse(errs.Refused, "this host has been retired from the cluster", s.startOverHint()+", and then use --join")
}

// hasFormed relies on the chunk server, which claims its directory only when the cluster has formed.
func (s *installer) hasFormed() bool { return roles.ClusterOfDirectory(s.dataOf(chunkserver)) != "" }

func (s *installer) findSelf(ctx context.Context, hosts []Host) error {
	own, err := interfaceAddresses()
	if err == nil {
		s.self, err = findLocal(ctx, hosts, own)
	}
	return err
}

func (s *installer) planServers(peers string) {
	for role, address := range map[string]string{metaserver: s.self.metaAddress(), chunkserver: s.self.chunkAddress()} {
		s.planned[role] = hostconfig.Settings{"ID": s.id, "PEERS": peers, "LISTEN": s.self.listenAddress(address), "ADVERTISE": ""}
		if s.self.onlyLoopback {
			s.planned[role]["ADVERTISE"] = address
		}
	}
}

// planMember is for a cluster that runs already.
func (s *installer) planMember(ctx context.Context) error {
	view, err := s.findCluster(ctx)
	if err != nil {
		return err
	}
	s.cluster, s.servers, s.id = view.Cluster, members.Addresses(view), s.old[metaserver]["ID"]
	if err := s.checkData(); err != nil {
		return err
	}
	retired, hasData := s.isRemoved(view), roles.ClusterOfDirectory(s.dataOf(metaserver)) != ""
	switch {
	case s.MountOnly || len(s.Join) == 0 && (s.id == "" || retired):
		s.id, s.retired = "", retired
		return nil
	case retired && (hasData || s.hasFormed()):
		return s.errRetired()
	case hasData && s.id == "":
		return refuse(errs.Refused, s.dataOf(metaserver)+" has the data of a server that "+s.Config.File(metaserver)+" does not describe",
			"restore that file; or else retire this host with `agentdrive server retire`, and "+s.startOverHint())
	case hasData || len(s.Join) == 0: // it is a member, or an earlier run has begun to make it one
		s.planned[metaserver], s.planned[chunkserver] = hostconfig.Settings{}, hostconfig.Settings{}
		return nil
	}
	return s.planJoin(ctx, view)
}

// findCluster returns the map of the cluster in the options, or else of the one that the host has.
func (s *installer) findCluster(ctx context.Context) (*meta.MapReply, error) {
	hosts := slices.Concat(s.Join, s.Hosts)
	configured := metaAddresses(hosts)
	if len(hosts) == 0 {
		configured = strings.FieldsFunc(s.old[client]["SERVERS"], func(r rune) bool { return r == ',' || r == ' ' })
	}
	if len(configured) == 0 {
		return nil, refuse(errs.Usage, "this host has no cluster yet", "list the hosts of a new one with --hosts, or name a host of a running one with --join")
	}
	servers, _ := members.Memory{Data: s.currentData(client), Configured: configured, Key: s.key}.Find(ctx)
	mc, err := connect(servers, s.key)
	if err != nil {
		return nil, err
	}
	defer mc.Close()
	asking, cancel := context.WithTimeout(ctx, 2*probeTimeout)
	defer cancel()
	view, err := fetchMap(asking, mc)
	if err == nil || len(hosts) == 0 {
		return view, err
	}
	switch cluster, cause := s.probe(ctx, hosts[0]); {
	case cause != nil:
		return nil, cause
	case cluster == "":
		return nil, refuse(errs.Unavailable, "no metadata server listens at "+hosts[0].metaAddress(),
			"name a host on which `agentdrive setup` has run, and "+hosts[0].firewallHint())
	}
	return nil, err
}

func (s *installer) planJoin(ctx context.Context, view *meta.MapReply) (err error) {
	if s.Self.Name == "" {
		if s.Self, err = hostTowards(s.servers[0]); err != nil {
			return err
		}
	}
	if err := s.findSelf(ctx, []Host{s.Self}); err != nil {
		return err
	}
	for _, server := range slices.Concat(view.MetaServers, view.ChunkServers) {
		if server.Address == s.self.metaAddress() || server.Address == s.self.chunkAddress() {
			return refuse(errs.Exist, "the cluster has a server at "+server.Address+", but this host lacks its data",
				"mount its disk; if that is lost, run `agentdrive server retire "+s.self.Name+"` on another host, or join on other ports with --address HOST:PORT")
		}
	}
	s.id = "" // see assignID
	s.planServers(strings.Join(s.servers, ","))
	s.planned[metaserver]["JOIN"] = "true"
	s.servers = append(s.servers, s.self.metaAddress())
	slices.Sort(s.servers)
	return nil
}

// assignID gives a joining host its ID. That comes after the checks, because it uses up the ID.
func (s *installer) assignID(ctx context.Context) error {
	if s.planned[metaserver] == nil || s.id != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	mc, err := connect(s.servers, s.key)
	if err != nil {
		return err
	}
	defer mc.Close()
	view, err := fetchMap(ctx, mc)
	if err != nil {
		return err
	}
	id, err := reserveID(ctx, mc, view)
	s.id = fmt.Sprint(id)
	s.planned[metaserver]["ID"], s.planned[chunkserver]["ID"] = s.id, s.id
	return err
}

// checkData refuses the directories of another cluster.
func (s *installer) checkData() error {
	for _, role := range serverRoles {
		dir := s.dataOf(role)
		if owner := roles.ClusterOfDirectory(dir); owner != "" && owner != s.cluster {
			known := cmp.Or(s.old[client]["SERVERS"], s.old[metaserver]["PEERS"], "servers that are not recorded here")
			return refuse(errs.Mismatch, fmt.Sprintf("%s belongs to a cluster with another list of hosts: %s, and not %s", dir, known, strings.Join(s.servers, ",")),
				"check the addresses, or run `agentdrive setup` without options to stay in that cluster; "+s.leaveHint())
		}
		if kept, err := trust.Load(cluster.Dir(dir).KeyFile()); err == nil && !s.key.Replaces(kept) && !s.key.Holds(kept.Public()) {
			return refuse(errs.Mismatch, dir+" belongs to a cluster with another key than "+s.KeyFile, "put back the key of that cluster; "+s.leaveHint())
		}
	}
	dir, inUse := s.dataOf(controlplane), s.ControlPlane || s.old[controlplane]["SERVERS"] != ""
	if served := members.Clusters(dir); inUse && len(served) > 0 && !slices.Contains(served, s.cluster) {
		return refuse(errs.Mismatch, dir+" belongs to the control plane of another cluster",
			fmt.Sprintf("run `systemctl disable --now %s`, and move that directory and %s away", unitOf(controlplane), s.Config.File(controlplane)))
	}
	return nil
}

// leaveHint offers no command that deletes data which a cluster may need, because a typo leads here.
func (s *installer) leaveHint() string {
	if s.hasFormed() {
		return "to give this host to another cluster, first retire it from its own (docs/operations/membership.md)"
	}
	return s.startOverHint()
}

func (s *installer) startOverHint() string {
	return fmt.Sprintf("to delete this host's data and start over, run `systemctl stop %s %s; rm -r %q %q` first",
		unitOf(metaserver), unitOf(chunkserver), s.dataOf(metaserver), s.dataOf(chunkserver))
}

// checkUnits checks that the units are installed, and that those which do not run can get their ports.
func (s *installer) checkUnits(ctx context.Context) error {
	for _, name := range s.files() {
		state, err := checkInstalled(ctx, unitOf(name))
		if err != nil {
			return err
		} else if state.isActive() || name == client {
			continue
		}
		addresses, remedy := []string{s.setting(name, "LISTEN")}, "name this host as HOST:PORT, to use PORT and the next one"
		if name == controlplane {
			addresses = []string{cmp.Or(s.setting(name, "API"), plane.DefaultAPI), cmp.Or(s.setting(name, "GATEWAY"), plane.DefaultGateway)}
			remedy = "set AGENTDRIVE_API and AGENTDRIVE_GATEWAY in " + s.Config.File(name)
		}
		for _, address := range addresses {
			listener, err := net.Listen("tcp", address)
			if err != nil {
				return errs.E("", errs.Busy, unitOf(name)+" cannot use its port", err).WithHint("stop the program that `ss -ltnp` shows there, or " + remedy)
			}
			listener.Close()
		}
	}
	return nil
}

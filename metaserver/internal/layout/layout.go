// Package layout decides which metadata servers hold and lead each drive group, and when
// groups are added. It is pure: package server observes the cluster and carries out the plan.
package layout

import (
	"slices"

	"agentdrive/metaserver/meta"
)

const (
	// DriveBytes is what a drive adds to the load of its group besides its metadata.
	// Drives do not move, so room is kept for them while they are still empty.
	DriveBytes = 4 << 20
	// replicaBytes is what a replica adds to the load of its server besides its group's load.
	replicaBytes = 64 << 20
	// maxReplicas is the mean number of replicas on a server at which full groups grow
	// larger and no more are added. Each replica has its own tables and caches in memory.
	maxReplicas = 8
)

// Server is a metadata server that has not been removed.
type Server struct {
	ID               uint32
	Zone, Rack, Host string

	Up       bool     // it answers, and has joined group 0
	Out      bool     // it has been down for so long that it is replaced
	LowSpace bool     // it gets no replicas and no leaderships
	Current  bool     // it has acted on the layout's revision
	Holds    []uint32 // the groups of which it has a replica, wanted or not
}

// Group is a drive group as its leader reports it.
type Group struct {
	Leader uint32 // 0 if there is none
	Load   uint64 // in bytes
	// Placed: its members are those that the layout's revision wants, and it can take drives.
	Placed bool
}

// Cluster is an observation of the metadata servers.
type Cluster struct {
	Servers []Server // ascending by id
	Groups  map[uint32]Group
	InUse   uint32 // the groups up to this one may have drives
	// Unlisted has the voters of later groups that have drives too, which group 0 has forgotten.
	Unlisted map[uint32][]uint32
}

// Full reports whether every group in use has a load of at least size.
func (c Cluster) Full(size uint64) bool {
	for group := uint32(1); group <= c.InUse; group++ {
		if c.Groups[group].Load < size {
			return false
		}
	}
	return true
}

// Plan is the next step.
type Plan struct {
	Layout   meta.GroupLayout // with the old revision
	InUse    uint32
	Transfer meta.TransferCall // zero if no leadership is to move
}

// planner changes a copy of the layout.
type planner struct {
	Cluster
	layout meta.GroupLayout
}

// Next plans one step towards a balanced cluster.
func Next(current meta.GroupLayout, c Cluster) Plan {
	p := planner{c, current}
	p.layout.Groups = slices.Clone(current.Groups)
	p.finishAdding()
	for group := uint32(1); group <= p.InUse; group++ {
		p.finishMove(group)
		if p.Groups[group].Leader != 0 { // otherwise it cannot move, and its servers may be about to return
			p.repair(group)
		}
	}
	plan := Plan{InUse: p.InUse}
	if slices.ContainsFunc(c.Servers, func(s Server) bool { return s.Up && !s.Current }) {
		// A server may still open or delete a replica because of an earlier revision.
		p.layout.BalancedFor = p.balancedFor(current.BalancedFor)
	} else {
		plan.Transfer = p.improve()
	}
	plan.Layout = p.layout
	return plan
}

// improve adds groups, then spreads the replicas, then the leaders. Leaders move only after
// a change, so that one that the operator has chosen stays.
func (p *planner) improve() (transfer meta.TransferCall) {
	p.addGroups()
	complete := !slices.ContainsFunc(p.Servers, func(s Server) bool { return !s.Up && !s.Out })
	for group := uint32(1); group <= p.InUse; group++ {
		complete = complete && p.Groups[group].Leader != 0
	}
	if complete && p.spreadReplicas() {
		p.layout.BalancedFor = nil
		return transfer
	}
	var ids []uint32
	for _, s := range p.Servers {
		ids = append(ids, s.ID)
	}
	p.layout.BalancedFor = p.balancedFor(p.layout.BalancedFor)
	if complete && p.settled() && !slices.Equal(p.layout.BalancedFor, ids) {
		if transfer = p.nextTransfer(); transfer.Group == 0 {
			p.layout.BalancedFor = ids
		}
	}
	return transfer
}

// balancedFor returns servers unless replicas have yet to come or go.
func (p *planner) balancedFor(servers []uint32) []uint32 {
	if !p.settled() {
		return nil
	}
	return servers
}

// settled reports whether no replica is being added, moved or deleted.
func (p *planner) settled() bool {
	for _, s := range p.Servers {
		for _, group := range s.Holds {
			if !slices.Contains(p.layout.Of(group).Servers, s.ID) {
				return false
			}
		}
	}
	return len(p.layout.Groups) == int(p.InUse) && !slices.ContainsFunc(p.layout.Groups, meta.GroupPlacement.Moving)
}

// server returns the zero Server for one that has been removed.
func (p *planner) server(id uint32) Server {
	if i := slices.IndexFunc(p.Servers, func(s Server) bool { return s.ID == id }); i >= 0 {
		return p.Servers[i]
	}
	return Server{}
}

// replicas is the number of servers that each group should have.
func (p *planner) replicas() int { return max(1, min(int(p.layout.Replicas), len(p.Servers))) }

// finishAdding puts new groups to use. It gives up those that have lost a server, because
// a new group elects no leader until all its members have started.
func (p *planner) finishAdding() {
	for int(p.InUse) < len(p.layout.Groups) && p.Groups[p.InUse+1].Placed {
		p.InUse++
	}
	if slices.ContainsFunc(p.layout.Of(p.InUse+1).Servers, func(id uint32) bool { return !p.server(id).Up }) {
		p.layout.Groups = p.layout.Groups[:p.InUse]
	}
}

// wantedGroups is at least enough to give each server a replica, and one more than there
// are if all are full.
func (p *planner) wantedGroups() int {
	servers, replicas := len(p.Servers), p.replicas()
	wanted := max(int(p.layout.MinGroups), (servers+replicas-1)/replicas)
	if p.Full(p.layout.GroupSize) {
		wanted = max(wanted, min(int(p.InUse)+1, servers*maxReplicas/replicas))
	}
	return min(wanted, meta.MaxGroups)
}

func (p *planner) addGroups() {
	for wanted := p.wantedGroups(); len(p.layout.Groups) < wanted; {
		group := uint32(len(p.layout.Groups) + 1)
		if slices.ContainsFunc(p.Servers, func(s Server) bool { return slices.Contains(s.Holds, group) }) {
			return // left from an earlier attempt
		}
		servers := p.fill(group, nil)
		if len(servers) < p.replicas() {
			return
		}
		p.layout.Groups = append(p.layout.Groups, meta.GroupPlacement{Servers: servers})
	}
}

package roles

import (
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/cmd/internal/cli"
	"agentdrive/metaserver/meta"
)

// Remedies that several problems share.
const (
	startServer   = "start it, or check its log and the network"
	waitForRepair = "repair runs by itself; run `agentdrive status --wait` before you stop another server"
	waitForRaft   = "run `agentdrive status --wait` before you stop another server"
	freeSpace     = "delete data or enlarge the disk"
)

type problems []cli.Problem

func (p *problems) add(cause, remedy string) {
	if problem := (cli.Problem{Cause: cause, Remedy: remedy}); !slices.Contains(*p, problem) {
		*p = append(*p, problem)
	}
}

// Problems lists the reasons why the cluster might not survive the next failure.
// It is healthy if there are none.
func (v *View) Problems() []cli.Problem {
	p := problems{}
	for _, s := range v.Meta {
		if s.Reply == nil {
			p.add(fmt.Sprintf("metaserver %d does not answer", s.ID), startServer)
			continue
		}
		for _, g := range s.Reply.Groups {
			if g.Health != nil { // the first release reports none
				p.addReplica(s.ID, g)
				p.addFollowers(v, g)
			}
		}
	}
	p.addMembership(v)
	p.addBuckets(v)
	if n := len(v.Chunks); n < v.Map.Copies {
		p.add(fmt.Sprintf("%d of %d chunkservers have joined", n, v.Map.Copies), "start the others with the same --peers and key")
	}
	for _, s := range v.Chunks {
		p.addChunkServer(s, v.Map.StateOf(meta.ChunkRef(chunk.ServerID(s.ID))))
	}
	for _, g := range v.Groups {
		if g.Reply == nil {
			p.add(fmt.Sprintf("group %d has no leader", g.Group), "a majority of the metaservers must be running, with their data and free disk space")
			continue
		}
		if !v.followersKnown(g.Group) {
			p.add(fmt.Sprintf("group %d is changing its leader", g.Group), waitForRaft)
		}
		p.addCopies(v, g.Reply)
		p.addMisplaced(v, g.Reply)
	}
	if live, need := v.writable(); live < need && len(v.Chunks) >= v.Map.Copies {
		p.add(fmt.Sprintf("%d chunkservers accept writes, %d are needed", live, need), "fix the chunkservers listed above")
	}
	return p
}

func (p *problems) addReplica(server uint32, g meta.GroupState) {
	switch h := g.Health; {
	case h.Stopped != "":
		p.add(fmt.Sprintf("metaserver %d has stopped group %d: %s", server, g.Group, h.Stopped), "follow the hint in its log")
	case h.DiskFull:
		p.add(fmt.Sprintf("metaserver %d is paused: its disk is full", server), "free space on that disk; the server then resumes")
	case h.LowSpace:
		p.add(fmt.Sprintf("metaserver %d is nearly out of disk space", server), freeSpace)
	case h.CatchingUp:
		p.add(fmt.Sprintf("metaserver %d started empty and does not vote until it has caught up", server), "start all other metaservers, then wait")
	}
	for _, other := range g.Health.Differs {
		p.add(fmt.Sprintf("metaservers %d and %d hold different state for group %d", min(server, other), max(server, other), g.Group),
			"start all metaservers: the replica that disagrees with the majority is rebuilt from it")
	}
}

// addFollowers reports servers that answer us but do not follow their leader.
func (p *problems) addFollowers(v *View, g meta.GroupState) {
	for _, f := range g.Health.Followers {
		switch {
		case slices.ContainsFunc(v.Meta, func(s MetaState) bool { return s.ID == f.Server && s.Reply == nil }):
		case !f.Reachable:
			p.add(fmt.Sprintf("the leader of group %d cannot reach metaserver %d at %s", g.Group, f.Server, f.Address),
				"check the network, and that all servers have the same --peers")
		case f.Lagging:
			p.add(fmt.Sprintf("metaserver %d is behind the leader of group %d", f.Server, g.Group), waitForRaft)
		}
	}
}

// followersKnown reports whether a leader of the group described its followers.
// The servers may have answered just before an election ended.
func (v *View) followersKnown(group uint32) bool {
	return slices.ContainsFunc(v.Meta, func(s MetaState) bool {
		return s.Reply != nil && slices.ContainsFunc(s.Reply.Groups, func(g meta.GroupState) bool {
			return g.Group == group && g.State == "leader" && (g.Health == nil || len(g.Health.Followers) > 0 || len(v.Meta) == 1)
		})
	})
}

func (p *problems) addChunkServer(s ChunkState, state meta.ServerState) {
	switch {
	case s.Status == nil && state != meta.ServerActive:
		p.add(fmt.Sprintf("chunkserver %d does not answer", s.ID), fmt.Sprintf("start it, or run `agentdrive server remove chunkserver-%d`", s.ID))
	case s.Status == nil:
		p.add(fmt.Sprintf("chunkserver %d does not answer", s.ID), startServer)
	case s.Health.Failure != "":
		p.add(fmt.Sprintf("chunkserver %d has a disk error: %s", s.ID, s.Health.Failure), "check the disk, then restart the server")
	case s.Status.ReadOnly:
		p.add(fmt.Sprintf("chunkserver %d is out of space", s.ID), freeSpace)
	case s.Status.NearlyFull():
		p.add(fmt.Sprintf("chunkserver %d is nearly full: less than 10%% of its space is free", s.ID), freeSpace)
	}
}

// addCopies reports the blocks of a group that lack copies, or may lack some.
func (p *problems) addCopies(v *View, g *meta.GroupReply) {
	if g.Repair.Blocks > 0 || g.Rebalance != nil && g.Rebalance.Underreplicated > 0 {
		if g.Audit != nil && g.Audit.Lost > 0 {
			p.add(fmt.Sprintf("group %d has %d blocks without an intact copy; reading them fails with EIO", g.Group, g.Audit.Lost),
				"start the chunkservers on their original disks, or delete or restore the affected files")
			return
		}
	}
	if g.Repair.Blocks > 0 {
		p.add(fmt.Sprintf("group %d lacks %d copies of blocks", g.Group, g.Repair.Blocks), waitForRepair)
	}
	if g.Audit == nil {
		return
	}
	remedy := waitForRepair
	if v.Map.ClusterVersion < meta.ClusterV2 {
		remedy = "wait; lost copies are repaired only after all metaservers have been upgraded"
	}
	for _, s := range v.Chunks {
		id := chunk.ServerID(s.ID)
		switch audited, ok := g.Audit.Incarnations[id]; {
		case s.Status == nil:
		case !ok || audited != s.Health.Incarnation:
			p.add(fmt.Sprintf("chunkserver %d is being checked for missing blocks", id), remedy)
		case g.Audit.Damaged[id] > 0 && len(s.Health.Damaged) > 0:
			p.add(fmt.Sprintf("chunkserver %d has damaged copies of blocks", id), "check its disk; "+remedy)
		case slices.Contains(g.RepairTargets, id):
			p.add(fmt.Sprintf("chunkserver %d is being refilled: it missed writes or lost data", id), remedy)
		}
	}
}

// writable returns how many chunk servers accept writes, and how many must.
func (v *View) writable() (live, need int) {
	for _, s := range v.Chunks {
		if s.Status != nil && !s.Status.ReadOnly && v.Map.StateOf(meta.ChunkRef(chunk.ServerID(s.ID))) == meta.ServerActive {
			live++
		}
	}
	return live, max(v.Map.Quorum, v.Map.MinCopies)
}

// Serving reports whether every group has a leader and enough chunk servers
// accept writes.
func (v *View) Serving() bool {
	live, need := v.writable()
	leaderless := slices.ContainsFunc(v.Groups, func(g GroupView) bool { return g.Reply == nil })
	return !leaderless && len(v.Chunks) >= v.Map.Copies && live >= need
}

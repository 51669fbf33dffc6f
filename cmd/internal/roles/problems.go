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
		}
	}
	if n := len(v.Chunks); n < v.Map.Copies {
		p.add(fmt.Sprintf("%d of %d chunkservers have joined", n, v.Map.Copies), "start the others with the same --peers and key")
	}
	for _, s := range v.Chunks {
		p.addChunkServer(s)
	}
	for _, g := range v.Groups {
		if g.Reply == nil {
			p.add(fmt.Sprintf("group %d has no leader", g.Group), "start a majority of the metaservers on their data directories")
			continue
		}
		p.addCopies(v, g.Reply)
	}
	if live, need := v.writable(); live < need && len(v.Chunks) >= v.Map.Copies {
		p.add(fmt.Sprintf("%d chunkservers accept writes, %d are needed", live, need), "fix the chunkservers listed above")
	}
	return p
}

func (p *problems) addChunkServer(s ChunkState) {
	switch {
	case s.Status == nil:
		p.add(fmt.Sprintf("chunkserver %d does not answer", s.ID), startServer)
	case s.Health.Failure != "":
		p.add(fmt.Sprintf("chunkserver %d has a disk error: %s", s.ID, s.Health.Failure), "check the disk, then restart the server")
	case s.Status.ReadOnly:
		p.add(fmt.Sprintf("chunkserver %d is out of space", s.ID), freeSpace)
	case s.Status.Free < (s.Status.Used+s.Status.Free)/10:
		p.add(fmt.Sprintf("chunkserver %d is nearly full: less than 10%% of its space is free", s.ID), freeSpace)
	}
}

// addCopies reports the blocks of a group that lack copies, or may lack some.
func (p *problems) addCopies(v *View, g *meta.GroupReply) {
	if g.Repair.Blocks > 0 {
		if g.Audit != nil && g.Audit.Lost > 0 {
			p.add(fmt.Sprintf("group %d has %d blocks without an intact copy; reading them fails with EIO", g.Group, g.Audit.Lost),
				"start the chunkservers on their original disks, or delete or restore the affected files")
			return
		}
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
		if s.Status != nil && !s.Status.ReadOnly {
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

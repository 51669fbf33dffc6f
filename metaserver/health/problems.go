package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Remedies that several problems share.
const (
	startServer   = "start it, or check its log and the network"
	waitForRepair = "repair runs by itself; run `agentdrive status --wait` before you stop another server"
	waitForRaft   = "run `agentdrive status --wait` before you stop another server"
	checkDisk     = "check the disk and the kernel's log; the server resumes when the disk does"
	freeSpace     = "delete data or enlarge the disk"

	originalDirectory = "start it on its original directory; if that is lost, run `agentdrive cluster recover`"
)

type problems []Problem

func (p *problems) add(cause, remedy string) {
	if problem := (Problem{Cause: cause, Remedy: remedy}); !slices.Contains(*p, problem) {
		*p = append(*p, problem)
	}
}

// addTooOld reports something that cannot be confirmed until an upgrade is complete.
func (p *problems) addTooOld(cause string) {
	problem := Problem{Cause: cause, Remedy: "finish the upgrade, and replace no disk before that", TooOld: true}
	if !slices.Contains(*p, problem) {
		*p = append(*p, problem)
	}
}

// Problems lists what has not been confirmed good: every server, and every group with
// its blocks. An answer that is missing is a problem too. The cluster is healthy if
// there are none.
func (v *View) Problems() []Problem {
	p := problems{}
	for _, s := range v.Meta {
		p.addMetaServer(v, s)
	}
	p.addMembership(v)
	p.addBuckets(v)
	for _, s := range v.Chunks {
		p.addChunkServer(s, v.Map.StateOf(meta.ChunkRef(chunk.ServerID(s.ID))))
	}
	for _, g := range v.Groups {
		p.addGroup(v, g)
	}
	if n := len(v.Chunks); n < v.Map.Copies {
		p.add(fmt.Sprintf("%d of %d chunkservers have joined", n, v.Map.Copies), "start the others with the same --peers and key, or see their logs")
	} else if live, need := v.writable(); live < need {
		p.add(fmt.Sprintf("%d chunkservers accept writes, %d are needed", live, need), "fix the chunkservers listed above")
	}
	if v.DrivesErr != nil && len(p) == 0 {
		p.add(fmt.Sprintf("the drives cannot be listed: %v", v.DrivesErr), waitForRaft)
	}
	return p
}

func (p *problems) addMetaServer(v *View, s MetaState) {
	switch {
	case s.Reply == nil:
		p.add(fmt.Sprintf("metaserver %d does not answer", s.ID), startServer)
		return
	case s.Reply.Server != s.ID:
		p.add(fmt.Sprintf("metaserver %d answers at the address of metaserver %d", s.Reply.Server, s.ID),
			"start each server with its own --id, --data and --listen")
		return
	case v.Map.Layout == nil && len(s.Reply.Groups) < len(v.Groups):
		p.add(fmt.Sprintf("metaserver %d does not run all groups", s.ID), fmt.Sprintf("start it with --groups %d", v.Map.Groups))
	}
	for _, g := range s.Reply.Groups {
		if g.Health == nil {
			p.addTooOld(fmt.Sprintf("metaserver %d is too old to report its health", s.ID))
			continue
		}
		if slices.Contains(v.votersOf(g.Group), s.ID) {
			p.addReplica(v, s.ID, g)
			p.addFollowers(v, g)
		}
	}
}

func (p *problems) addGroup(v *View, g GroupView) {
	p.addPlacement(v, g)
	if g.Reply == nil {
		p.addSilentGroup(v, g.Group)
		return
	}
	if !v.followersKnown(g.Group) {
		p.add(fmt.Sprintf("group %d is changing its leader", g.Group), waitForRaft)
	}
	p.addIncidents(v, g.Reply)
	p.addFailingJobs(g.Reply)
	if g.Group != 0 {
		p.addCopies(v, g.Reply)
		p.addMisplaced(v, g.Reply)
		p.addObjects(v, g.Reply)
		p.addWriteLogs(g.Reply)
	}
	for _, mount := range g.Reply.Awaited {
		p.add(fmt.Sprintf("%s has not reconnected since group %d changed its leader; the files that it may have cached wait", mount, g.Group),
			"resume that mount or restore its network; otherwise its session expires within 17 s")
	}
}

// addSilentGroup says that a group has no leader only if the servers' answers rule out that it is merely slow.
func (p *problems) addSilentGroup(v *View, group uint32) {
	servers := "the metaservers"
	if placed := v.Map.Layout.Of(group).Servers; len(placed) > 0 {
		servers += fmt.Sprint(" ", placed)
	}
	switch leader, possible := v.leaderOf(group); {
	case leader != 0:
		p.add(fmt.Sprintf("metaserver %d leads group %d, but is slow to report on it", leader, group), "check its load and its log, and ask again")
	case possible:
		p.add(fmt.Sprintf("group %d does not answer in time", group), "check the load and the network of "+servers+"; a majority of them must be running")
	default:
		p.add(fmt.Sprintf("group %d has no leader", group), "a majority of "+servers+" must be running, with their data and free disk space; if they are lost for good, run `agentdrive cluster recover`")
	}
}

// leaderOf returns the server that leads a group by its own word and that of a majority, or 0.
// A leader is possible if the servers that were too late to answer could complete such a majority.
func (v *View) leaderOf(group uint32) (leader uint32, possible bool) {
	voters := v.votersOf(group)
	isLate := func(id uint32) bool {
		return slices.ContainsFunc(v.Meta, func(s MetaState) bool { return s.ID == id && s.Late })
	}
	for _, candidate := range voters {
		following, late := 0, 0
		for _, id := range voters {
			if g := v.replicaOf(id, group); g != nil && g.Leader == candidate {
				following++
			} else if isLate(id) {
				late++
			}
		}
		own := v.replicaOf(candidate, group)
		leads := own != nil && own.State == "leader"
		if leads && following > len(voters)/2 {
			return candidate, true
		}
		possible = possible || (leads || isLate(candidate)) && following+late > len(voters)/2
	}
	return 0, possible
}

// hasAllLeaders reports whether each group is known to have a leader.
func (v *View) hasAllLeaders() bool {
	return !slices.ContainsFunc(v.Groups, func(g GroupView) bool {
		leader, _ := v.leaderOf(g.Group)
		return g.Reply == nil && leader == 0
	})
}

func (p *problems) addFailingJobs(g *meta.GroupReply) {
	for _, f := range g.Failing {
		of := fmt.Sprint("group ", g.Group)
		if f.Drive != "" {
			of = "drive " + f.Drive
		}
		p.add(fmt.Sprintf("%s of %s keeps failing: %s", f.Job, of, strings.ReplaceAll(f.Cause, "\n", "; ")),
			cmp.Or(f.Hint, fmt.Sprintf("see the log of the leader of group %d", g.Group)))
	}
}

// addWriteLogs reports flushed writes that no holder will move into blocks. The log of a
// live holder is folded within a second, and its members are checked as chunk servers.
func (p *problems) addWriteLogs(g *meta.GroupReply) {
	for _, log := range g.WriteLogs {
		if log.Failure != "" && log.Mount {
			p.add(log.Failure, meta.MountLogRemedy)
		} else if log.Failure != "" {
			p.add(log.Failure, meta.WriteLogRemedy)
		} else if log.Ended {
			p.add(fmt.Sprintf("group %d is recovering the write log of a volume", g.Group), waitForRaft)
		}
	}
}

// mostStartedEmpty reports whether too few metadata servers have their data to elect a
// leader of a group. In a new cluster, none has any.
func (v *View) mostStartedEmpty(group uint32) bool {
	empty, withData := 0, 0
	voters := v.votersOf(group)
	for _, id := range voters {
		g := v.replicaOf(id, group)
		if g == nil {
			continue
		}
		if g.Health != nil && g.Health.CatchingUp {
			empty++
		} else if g.Term > 1 {
			withData++
		}
	}
	return withData > 0 && len(voters)-empty <= len(voters)/2
}

func (p *problems) addReplica(v *View, server uint32, g meta.GroupState) {
	switch h := g.Health; {
	case h.Stopped != "":
		p.add(fmt.Sprintf("metaserver %d has stopped group %d: %s", server, g.Group, h.Stopped), "follow the hint in its log")
	case h.DiskFull:
		p.add(fmt.Sprintf("metaserver %d is paused: its disk is full", server), "free space on that disk; the server then resumes")
	case h.DiskHung:
		p.add(fmt.Sprintf("metaserver %d is paused: its disk does not complete writes", server), checkDisk)
	case h.LowSpace:
		p.add(fmt.Sprintf("metaserver %d is nearly out of disk space", server), freeSpace+"; writes fail with ENOSPC unless most metaservers have space")
	case h.CatchingUp && v.mostStartedEmpty(g.Group):
		p.add(fmt.Sprintf("metaserver %d started empty, and too few others have their data to elect a leader", server),
			"waiting does not help: "+originalDirectory)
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
		case v.diskHangs(f.Server, g.Group):
		case v.Map.Layout != nil && !v.Outdated && !slices.Contains(v.Map.MetaServerIDs(), f.Server):
			p.add(fmt.Sprintf("metaserver %d holds group %d, but has not joined since group 0 was recovered", f.Server, g.Group),
				fmt.Sprintf("let it rejoin, add another server, or run `agentdrive server remove metaserver-%d`", f.Server))
		case !f.Reachable:
			p.add(fmt.Sprintf("the leader of group %d cannot reach metaserver %d at %s", g.Group, f.Server, f.Address),
				"check the network, and that all servers have the same --peers")
		case f.Ahead:
			p.add(fmt.Sprintf("metaserver %d is ahead of the leader of group %d", f.Server, g.Group),
				"if this lasts, another metaserver was restored from an older copy and writes are missing: keep this server's directory")
		case f.Lagging:
			p.add(fmt.Sprintf("metaserver %d is behind the leader of group %d", f.Server, g.Group), waitForRaft)
		}
	}
}

func (v *View) diskHangs(server, group uint32) bool {
	g := v.replicaOf(server, group)
	return g != nil && g.Health != nil && g.Health.DiskHung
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
	if s.Status != nil && s.Health.Incarnation == 0 {
		p.addTooOld(fmt.Sprintf("chunkserver %d is too old to report restarts and damage", s.ID))
	}
	switch {
	case errs.Is(s.Err, errs.Mismatch) || errs.Is(s.Err, errs.Refused):
		p.add(fmt.Sprintf("chunkserver %d refuses this cluster: %v", s.ID, s.Err), cmp.Or(errs.HintOf(s.Err), "see its log"))
	case s.Health.Server != 0 && uint32(s.Health.Server) != s.ID:
		p.add(fmt.Sprintf("chunkserver %d answers at the address of chunkserver %d", s.Health.Server, s.ID), startServer)
	case s.Status == nil && s.Health.Failure != "":
		p.add(fmt.Sprintf("chunkserver %d is paused: %s", s.ID, s.Health.Failure), checkDisk)
	case s.Status == nil && state != meta.ServerActive:
		p.add(fmt.Sprintf("chunkserver %d does not answer", s.ID), fmt.Sprintf("start it, or run `agentdrive server remove chunkserver-%d`", s.ID))
	case s.Status == nil:
		p.add(fmt.Sprintf("chunkserver %d does not answer", s.ID), startServer)
	case s.NotJoined:
		p.add(fmt.Sprintf("chunkserver %d has not joined the cluster since it started", s.ID),
			"if this lasts, restart it with a current metaserver in --peers, and check that it can reach the metaservers")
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
				"if chunkservers lack their original disks, start them on those; otherwise delete or restore the files and forks that `agentdrive fsck` names")
			return
		}
	}
	if g.Audit != nil && g.Audit.Waiting > 0 {
		p.add(fmt.Sprintf("group %d has %d blocks that cannot be read or repaired now; reads of them wait", g.Group, g.Audit.Waiting),
			"start the chunkservers that do not answer")
	} else if g.Repair.Blocks > 0 {
		p.add(fmt.Sprintf("group %d lacks %d copies of blocks", g.Group, g.Repair.Blocks), waitForRepair)
	}
	if g.Audit == nil {
		p.addTooOld(fmt.Sprintf("the leader of group %d is too old to check its blocks", g.Group))
		return
	}
	remedy := waitForRepair
	if v.Map.ClusterVersion < meta.GateRepair {
		remedy = "wait; lost copies are repaired only after all metaservers have been upgraded"
	}
	for _, s := range v.Chunks {
		id := chunk.ServerID(s.ID)
		switch audited, ok := g.Audit.Incarnations[id]; {
		case s.Status == nil:
		case !ok || audited != s.Health.Incarnation || s.Status.Blocks < g.Audit.Blocks[id]:
			p.add(fmt.Sprintf("chunkserver %d is being checked for missing blocks", id), remedy)
		case g.Audit.Damaged[id] > 0 && len(s.Health.Damaged) > 0:
			p.add(fmt.Sprintf("chunkserver %d has damaged copies of blocks", id), "check its disk; "+remedy)
		case slices.Contains(g.RepairTargets, id): // a block is published before its last copy is confirmed
			p.add(fmt.Sprintf("chunkserver %d has not confirmed some copies: they are still being written, or it missed or lost them", id), remedy)
		}
	}
}

// writable returns how many chunk servers accept writes, and how many must.
func (v *View) writable() (live, need int) {
	for _, s := range v.Chunks {
		if s.Status != nil && !s.NotJoined && !s.Status.ReadOnly && v.Map.StateOf(meta.ChunkRef(chunk.ServerID(s.ID))) == meta.ServerActive {
			live++
		}
	}
	return live, max(v.Map.Quorum, v.Map.MinCopies)
}

// Serving reports whether every group has a leader and enough chunk servers
// accept writes.
func (v *View) Serving() bool {
	live, need := v.writable()
	return v.hasAllLeaders() && len(v.Chunks) >= v.Map.Copies && live >= need
}

// OutOfSpace reports whether the cluster would be serving if its chunk servers had space.
// Reading and deleting then work.
func (v *View) OutOfSpace() bool {
	live, need := v.writable()
	for _, s := range v.Chunks {
		if s.Status != nil && s.Status.ReadOnly && s.Health.Failure == "" {
			live++
		}
	}
	return !v.Serving() && v.hasAllLeaders() && len(v.Chunks) >= v.Map.Copies && live >= need
}

// Problem is one reason why a cluster is not healthy.
type Problem struct {
	Cause  string `json:"cause"`
	Remedy string `json:"remedy"`
	// TooOld: nothing is known to be wrong, but a server is too old to confirm that.
	TooOld bool `json:"too_old,omitempty"`
}

// addIncidents reports the states of a group that only an operator can end.
func (p *problems) addIncidents(v *View, g *meta.GroupReply) {
	if g.Restoring != "" {
		p.add(fmt.Sprintf("the restore of backup %s is incomplete", g.Restoring), "wait for it, or run `agentdrive restore` again to resume it")
	}
	if g.UnlistedDrives > 0 {
		p.add(fmt.Sprintf("group %d has %d drives that are not in the cluster's list of drives", g.Group, g.UnlistedDrives), "run `agentdrive fsck --repair`")
	}
	for _, name := range g.LostDrives {
		p.add(fmt.Sprintf("drive %q is lost, because its group was given up, or went back to before the drive moved there", name),
			"restore it from a backup under another name, and run `agentdrive drive delete "+name+"`")
	}
	if g.UnlistedGroup > 0 {
		p.add(fmt.Sprintf("group %d has drives, but is not in the cluster's list of groups", g.UnlistedGroup),
			fmt.Sprintf("let all surviving metaservers rejoin; if this lasts, run `agentdrive cluster set --groups %d`", g.UnlistedGroup))
	}
	if g.RolledBack && g.Group == 0 {
		p.add("group 0 is older than the data on the chunkservers, so recent changes of drive names, settings and API records are missing",
			"start the metaservers on their latest directories; if those are lost, repeat recent revocations of API keys and run `agentdrive cluster accept-rollback`")
	} else if g.RolledBack {
		p.add(fmt.Sprintf("the metadata of group %d is older than the data on the chunkservers, so recent writes are missing and nothing is deleted", g.Group),
			"start the metaservers on their latest directories (after a recovery, see any before-recovery-* in them); if those are lost, run `agentdrive cluster accept-rollback`")
	}
	for _, id := range slices.Sorted(maps.Keys(g.Refused)) {
		refusal := g.Refused[id]
		// A stray server of another cluster is no problem of this one.
		if s := v.chunk(id); s == nil && len(v.Chunks) < v.Map.Copies || s != nil && s.Status == nil {
			p.add(refusal.Cause, refusal.Hint)
		}
	}
}

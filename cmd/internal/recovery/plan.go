// Package recovery continues a cluster that has lost the majority of some Raft groups. It asks
// the servers that answer, plans from their answers, and tells each of them its part.
package recovery

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Survey is what the reachable servers have said.
type Survey struct {
	Servers map[uint32]*meta.SurvivorReply // by id
	// Witnessed has the furthest position of each group that a chunk server has seen.
	Witnessed map[uint32]chunk.Position
	// SilentChunkServers did not answer, and may have seen more.
	SilentChunkServers []uint32
	// GiveUp is Cluster.GiveUp.
	GiveUp []uint32
}

// Plan says how the cluster continues. It is the JSON output of the command.
type Plan struct {
	Groups []Group `json:"groups"`
	// Lost are the metadata servers that did not answer, or have no data.
	Lost               []uint32 `json:"lost_servers"`
	SilentChunkServers []uint32 `json:"silent_chunkservers,omitempty"`
	// EndsTokens: the mounts and tokens of the recovered drive groups end.
	EndsTokens bool `json:"ends_tokens"`
	Applied    bool `json:"applied"`

	parts map[uint32]*meta.RecoverCall // by server
	root  uint32                       // the server with the newest group 0
}

// Group is a Raft group that continues from one replica.
type Group struct {
	Group    uint32   `json:"group"`
	Survivor uint32   `json:"survivor"`
	Drives   []string `json:"drives,omitempty"` // the first few
	// LastChange is the last that the survivor has. Any later one is lost.
	LastChange time.Time `json:"last_change,omitzero"`
	// LostChanges counts the later log entries that chunk servers know of. There may be more.
	LostChanges uint64 `json:"lost_changes"`
	// GivenUp: no replica is left, and the group begins again. Drives is then complete, and all of them are lost.
	GivenUp bool `json:"given_up,omitempty"`
	// WriteLogs names the mounts that end while their last synced writes are only in their write logs.
	WriteLogs []string `json:"write_logs,omitempty"`
	// LostWrites names those of them whose write logs cannot be replayed, as far as is known yet.
	LostWrites []string `json:"lost_writes,omitempty"`
	// WaitingLogs says why some write logs have not been replayed yet. The leader keeps trying.
	WaitingLogs []string `json:"waiting_logs,omitempty"`

	replayed map[meta.SessionID]string // the sessions of WriteLogs, if the group replays their logs
}

// Empty reports whether there is nothing to do.
func (p *Plan) Empty() bool { return len(p.parts) == 0 }

// newest returns the server with the newest replica of a group, or 0. Of equal replicas it
// chooses the leader, and then the preferred server.
func (s *Survey) newest(group, preferred uint32) (best uint32) {
	rank := func(id uint32) []uint64 {
		r := s.Servers[id].Replicas[group]
		var tieBreak uint64
		if r.Leading {
			tieBreak = 2
		} else if id == preferred {
			tieBreak = 1
		}
		return []uint64{r.Epoch, r.Term, r.Index, tieBreak}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Servers)) {
		if s.hasData(id, group) && (best == 0 || slices.Compare(rank(id), rank(best)) > 0) {
			best = id
		}
	}
	return best
}

func (s *Survey) hasData(server, group uint32) bool {
	if s.Servers[server] == nil {
		return false
	}
	r, ok := s.Servers[server].Replicas[group]
	return ok && !r.Empty
}

// missingVoters returns the voters of a replica's group that have no data, and whether the
// group can elect a leader without them.
func (s *Survey) missingVoters(group uint32, r meta.Replica) (missing []uint32, intact bool) {
	for _, voter := range r.Voters {
		if !s.hasData(uint32(voter.ID), group) {
			missing = append(missing, uint32(voter.ID))
		}
	}
	return missing, r.Leading || 2*len(missing) < len(r.Voters)
}

// survivors chooses a server for each group that any server or chunk server knows of.
func (s *Survey) survivors() (map[uint32]uint32, error) {
	root := s.newest(0, 0)
	chosen := map[uint32]uint32{}
	for _, group := range s.GiveUp {
		if err := s.checkGiveUp(group, root); err != nil {
			return nil, err
		}
	}
	for group := range uint32(meta.MaxGroups + 1) {
		if id := s.newest(group, root); id != 0 && (state.SetRollback{Epoch: s.Servers[id].Replicas[group].Epoch}).SupersededBy(s.Witnessed[group]) {
			return nil, errs.E("", errs.Refused, fmt.Sprintf("metaserver-%d has group %d as it was before an earlier recovery, and lacks everything since", id, group), nil).
				WithHint("start the servers that have run since; if all of them are lost too, stop this one and run `agentdrive cluster recover DIR` on its directory")
		} else if id != 0 {
			chosen[group] = id
		} else if slices.Contains(s.GiveUp, group) {
			chosen[group] = root
		} else if group == 0 || int(group) <= s.Servers[root].Map.Groups || s.Witnessed[group] != (chunk.Position{}) {
			otherwise := "restore a backup into a new cluster"
			if group != 0 && int(group) <= s.Servers[root].Map.Groups {
				otherwise = fmt.Sprintf("add %d to --give-up to see which drives are lost", group)
			}
			return nil, errs.E("", errs.Refused, fmt.Sprintf("no metadata server that answers has the data of group %d", group), nil).
				WithHint("start every server that still has its directory, and list it in --servers; if there is none, " + otherwise)
		}
	}
	return chosen, nil
}

// checkGiveUp allows only a drive group of which no server has data.
func (s *Survey) checkGiveUp(group, root uint32) error {
	if root == 0 {
		return nil // the loss of group 0 is reported
	}
	switch m, holder := s.Servers[root].Map, s.newest(group, root); {
	case group == 0 || int(group) > m.Groups:
		return errs.E("", errs.Invalid, fmt.Sprintf("%d is not a drive group", group), nil).WithHint(fmt.Sprintf("the drive groups are 1 to %d", m.Groups))
	case holder != 0:
		return errs.E("", errs.Refused, fmt.Sprintf("group %d cannot be given up, because metaserver-%d has a replica of it", group, holder), nil).
			WithHint("leave it out of --give-up, also if an earlier run has given it up")
	case m.ClusterVersion < meta.GateGiveUp:
		return errs.E("", errs.Version, fmt.Sprintf("giving up a group needs cluster version %d", meta.GateGiveUp), nil).
			WithHint("upgrade all metadata servers, and start the lost ones on empty directories; or restore a backup into a new cluster")
	}
	return nil
}

// NewPlan plans a recovery. After an interrupted one, it plans the rest.
func NewPlan(s *Survey, keepTokens bool) (*Plan, error) {
	survivors, err := s.survivors()
	if err != nil {
		return nil, err
	}
	p := &Plan{Groups: []Group{}, Lost: []uint32{}, SilentChunkServers: s.SilentChunkServers, parts: map[uint32]*meta.RecoverCall{}, root: survivors[0]}
	root := s.Servers[p.root]
	broken := map[uint32]bool{}
	for group, id := range survivors {
		if slices.Contains(s.GiveUp, group) {
			broken[group], p.Lost = true, append(p.Lost, root.Map.Layout.Of(group).Servers...)
		} else if missing, intact := s.missingVoters(group, s.Servers[id].Replicas[group]); !intact {
			broken[group], p.Lost = true, append(p.Lost, missing...)
		}
	}
	slices.Sort(p.Lost)
	p.Lost = slices.Compact(p.Lost)
	part := func(id uint32) *meta.RecoverCall {
		p.parts[id] = cmp.Or(p.parts[id], &meta.RecoverCall{
			Continue: map[uint32]chunk.Position{}, KeepTokens: keepTokens, Groups: root.Map.Groups, Via: []string{root.Server.Address},
		})
		return p.parts[id]
	}
	for _, group := range slices.Sorted(maps.Keys(survivors)) {
		survivor, witnessed := survivors[group], s.Witnessed[group]
		replica := s.Servers[survivor].Replicas[group]
		members := replica.Members
		// Without a layout, all groups have the same members.
		recovered := broken[group] || len(broken) > 0 && root.Map.Layout == nil
		if recovered {
			members = []uint32{survivor}
			own, givenUp := part(survivor), slices.Contains(s.GiveUp, group)
			own.Continue[group] = witnessed
			if givenUp {
				own.GiveUp, own.LastDrive, own.Version = append(own.GiveUp, group), root.LastDrive, root.Map.ClusterVersion
			}
			g := Group{
				Group: group, Survivor: survivor, Drives: root.Drives[group], LastChange: replica.Appended, LostChanges: lostChanges(replica, witnessed),
				GivenUp: givenUp,
			}
			if !keepTokens {
				g.noteWriteLogs(replica)
			}
			p.Groups = append(p.Groups, g)
			p.EndsTokens = p.EndsTokens || group != 0 && !keepTokens && root.Map.ClusterVersion >= meta.GateIncarnations
		}
		for id, server := range s.Servers {
			// The layout deals with an empty replica of a working drive group.
			r, has := server.Replicas[group]
			if has && !slices.Contains(members, id) && (!r.Empty || recovered || group == 0 || root.Map.Layout == nil) {
				part(id).SetAside = append(part(id).SetAside, group)
			}
		}
	}
	return p, nil
}

// noteWriteLogs records what ending the replica's sessions does to their write logs: see state.RevokeAll.
func (g *Group) noteWriteLogs(r meta.Replica) {
	g.WriteLogs = slices.Sorted(maps.Values(r.WriteLogs))
	if r.Version >= meta.GateRecoveredLogs {
		g.replayed = r.WriteLogs
	} else {
		g.LostWrites = g.WriteLogs
	}
}

// lostChanges returns how many entries a replica lacks at least. Its log can be the longer one, if
// it ends with entries that no other server got.
func lostChanges(r meta.Replica, witnessed chunk.Position) uint64 {
	switch {
	case witnessed.Index == 0 || witnessed.Epoch < r.Epoch:
		return 0
	case witnessed.Index > r.Index:
		return witnessed.Index - r.Index
	case !slices.Contains(r.Runs, witnessed.Run):
		return 1
	}
	return 0
}

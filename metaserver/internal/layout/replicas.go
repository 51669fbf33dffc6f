package layout

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/meta"
)

func with(servers []uint32, id uint32) []uint32 {
	return slices.Sorted(slices.Values(append(slices.Clone(servers), id)))
}

func without(servers []uint32, id uint32) []uint32 {
	return slices.DeleteFunc(slices.Clone(servers), func(other uint32) bool { return other == id })
}

// weight is what a replica of the group adds to a server's load.
func (p *planner) weight(group uint32) float64 { return float64(replicaBytes + p.Groups[group].Load) }

// loads returns the load of each server when all moves are complete.
func (p *planner) loads() map[uint32]float64 {
	loads := map[uint32]float64{}
	for i, placement := range p.layout.Groups {
		for _, id := range placement.Wanted() {
			loads[id] += p.weight(uint32(i + 1))
		}
	}
	return loads
}

// overlap scores the pairs of servers that share a failure domain. One pair in a zone
// outweighs all pairs in a rack, and one of those all pairs on a host.
func (p *planner) overlap(servers []uint32) (score int) {
	for i, id := range servers {
		a := p.server(id)
		for _, other := range servers[:i] {
			b := p.server(other)
			if a.Zone == b.Zone {
				score += 1 << 20
			}
			if a.Zone == b.Zone && a.Rack == b.Rack {
				score += 1 << 10
			}
			if a.Host == b.Host {
				score++
			}
		}
	}
	return score
}

// canReceive reports whether a server can be added to a group now. One that has left
// the group must first delete its replica, except during a move, when it deletes none.
func (p *planner) canReceive(s Server, group uint32) bool {
	placement := p.layout.Of(group)
	if slices.Contains(placement.Servers, s.ID) {
		return s.Up
	}
	return s.Up && s.Current && !s.LowSpace && (placement.Moving() || !slices.Contains(s.Holds, group))
}

// fill adds the best servers until there are enough, or none is left.
func (p *planner) fill(group uint32, servers []uint32) []uint32 {
	for len(servers) < p.replicas() {
		candidates := slices.DeleteFunc(slices.Clone(p.Servers), func(s Server) bool {
			return slices.Contains(servers, s.ID) || !p.canReceive(s, group)
		})
		if len(candidates) == 0 {
			break
		}
		loads := p.loads()
		servers = with(servers, slices.MinFunc(candidates, func(a, b Server) int {
			return cmp.Or(p.overlap(with(servers, a.ID))-p.overlap(with(servers, b.ID)), cmp.Compare(loads[a.ID], loads[b.ID]))
		}).ID)
	}
	return servers
}

// trim removes servers until there are few enough, first those that are down.
func (p *planner) trim(servers []uint32) []uint32 {
	for len(servers) > p.replicas() {
		loads := p.loads()
		worst := slices.MinFunc(servers, func(a, b uint32) int {
			return cmp.Or(p.overlap(without(servers, a))-p.overlap(without(servers, b)), cmp.Compare(loads[b], loads[a]))
		})
		if i := slices.IndexFunc(servers, func(id uint32) bool { return !p.server(id).Up }); i >= 0 {
			worst = servers[i]
		}
		servers = without(servers, worst)
	}
	return servers
}

func (p *planner) finishMove(group uint32) {
	if placement := p.layout.Of(group); placement.Moving() && p.Groups[group].Placed {
		p.layout.Groups[group-1] = meta.GroupPlacement{Servers: placement.Target, Recovery: placement.Recovery}
	}
}

// repair gives a group the right number of servers. It replaces those that are removed
// or out, and those that went down or filled up before they had received their replica.
// Without a replacement, the group keeps what it has.
func (p *planner) repair(group uint32) {
	placement := p.layout.Of(group)
	wanted := p.fill(group, slices.DeleteFunc(slices.Clone(placement.Wanted()), func(id uint32) bool {
		s := p.server(id)
		return s.ID == 0 || s.Out || (!s.Up || s.LowSpace) && !slices.Contains(placement.Servers, id)
	}))
	for _, id := range placement.Servers {
		if len(wanted) < p.replicas() && !slices.Contains(wanted, id) && p.server(id).ID != 0 {
			wanted = with(wanted, id)
		}
	}
	if len(wanted) < min(p.replicas(), len(placement.Servers)) {
		return
	}
	if wanted = p.trim(wanted); !slices.Equal(wanted, placement.Wanted()) {
		p.layout.Groups[group-1].Target = wanted
	}
}

// move replaces one server of a group.
type move struct {
	group   uint32
	to      Server
	target  []uint32
	spread  int     // by how much it lowers the overlap
	balance float64 // by how much it lowers the sum of the squared loads, halved
}

// usefulMoves lists the moves that spread a group over more failure domains, or over as
// many with clearly more even loads.
func (p *planner) usefulMoves() (moves []move) {
	const margin = 1.25 // loads vary with compaction, and must not move a replica back and forth
	loads := p.loads()
	for group := uint32(1); group <= p.InUse; group++ {
		placement, weight := p.layout.Of(group), p.weight(group)
		for _, to := range p.Servers {
			if placement.Moving() || !to.Up || to.LowSpace || slices.Contains(placement.Servers, to.ID) {
				continue
			}
			for _, from := range placement.Servers {
				target, gap := with(without(placement.Servers, from), to.ID), loads[from]-loads[to.ID]
				spread := p.overlap(placement.Servers) - p.overlap(target)
				if spread > 0 || spread == 0 && gap > margin*weight {
					moves = append(moves, move{group, to, target, spread, weight * (gap - weight)})
				}
			}
		}
	}
	return moves
}

// spreadReplicas starts the best moves, one for each receiving server at a time. It
// reports whether a move has to wait.
func (p *planner) spreadReplicas() (waiting bool) {
	for moves := p.usefulMoves(); len(moves) > 0; moves = p.usefulMoves() {
		best := slices.MaxFunc(moves, func(a, b move) int { return cmp.Or(a.spread-b.spread, cmp.Compare(a.balance, b.balance)) })
		receiving := slices.ContainsFunc(p.layout.Groups, func(g meta.GroupPlacement) bool {
			return slices.Contains(g.Target, best.to.ID) && !slices.Contains(g.Servers, best.to.ID)
		})
		if receiving || !p.canReceive(best.to, best.group) {
			return true
		}
		p.layout.Groups[best.group-1].Target = best.target
	}
	return false
}

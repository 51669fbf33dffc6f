package placement

import (
	"cmp"
	"slices"

	"agentdrive/chunkserver/chunk"
)

func (s Server) domains() [3]string { return [3]string{s.Zone, s.Rack, s.Host} }

// Shards returns up to n servers for the shards of a placement group, spread evenly.
// Where servers are in several zones, racks or hosts, none of these gets more than
// tolerated shards. Fewer than n mean that the servers cannot carry the scheme.
func Shards(group uint32, servers []Server, n, tolerated int) []chunk.ServerID {
	ranked := slices.SortedFunc(slices.Values(servers), func(a, b Server) int {
		return cmp.Or(cmp.Compare(weight(group, b.ID), weight(group, a.ID)), cmp.Compare(a.ID, b.ID))
	})
	var used [3]map[string]int // nil for a level with a single domain
	for level := range used {
		names := map[string]int{}
		for _, s := range servers {
			names[s.domains()[level]] = 0
		}
		delete(names, "")
		if len(names) > 1 {
			used[level] = names
		}
	}
	load := func(s Server) []int {
		d := s.domains()
		return []int{used[0][d[0]], used[1][d[1]], used[2][d[2]]}
	}
	var chosen []chunk.ServerID
	for len(chosen) < n && len(ranked) > 0 {
		best := slices.MinFunc(ranked, func(a, b Server) int { return slices.Compare(load(a), load(b)) })
		chosen = append(chosen, best.ID)
		for level, name := range best.domains() {
			if used[level] != nil && name != "" {
				used[level][name]++
			}
		}
		ranked = slices.DeleteFunc(ranked, func(s Server) bool { return s.ID == best.ID || slices.Max(load(s)) >= tolerated })
	}
	return chosen
}

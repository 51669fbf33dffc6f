package layout

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// nextTransfer returns a transfer of leadership towards equal numbers, or zero.
//
// A server with too many may share no group with one that has too few. So it searches
// for a chain of transfers between them, and returns the last one.
func (p *planner) nextTransfer() meta.TransferCall {
	leads := map[uint32][]uint32{}
	for group := uint32(1); group <= p.InUse; group++ {
		leader := p.Groups[group].Leader
		leads[leader] = append(leads[leader], group)
	}
	busiestFirst := slices.SortedStableFunc(slices.Values(p.Servers), func(a, b Server) int { return len(leads[b.ID]) - len(leads[a.ID]) })
	for _, from := range busiestFirst {
		reached := []uint32{from.ID}
		for i := 0; i < len(reached); i++ {
			for _, group := range leads[reached[i]] {
				for _, to := range p.layout.Of(group).Servers {
					if s := p.server(to); !s.Up || s.LowSpace || slices.Contains(reached, to) {
						continue
					}
					if len(leads[to])+2 <= len(leads[from.ID]) {
						return meta.TransferCall{Group: group, To: to}
					}
					reached = append(reached, to)
				}
			}
		}
	}
	return meta.TransferCall{}
}

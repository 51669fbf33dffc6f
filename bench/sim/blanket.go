package sim

import (
	"math/rand/v2"

	"agentdrive/metaserver/meta"
)

// firstBlanketSeed and all later seeds run an ordinary workload with the blanket lease (rules S15 and C17).
const firstBlanketSeed = 2 * firstDatabaseSeed

// blanketStats counts what clients have heard of the blanket lease.
type blanketStats struct{ blanketLeases, blanketPins, blanketRecalls int }

// useBlanketLease makes the first client the drive's only mount in most plans. In half of them another
// client is killed, and so may come back as a second mount.
func (p *Plan) useBlanketLease(rng *rand.Rand) {
	p.blanket, p.Leases, p.oldVersion, p.oldClients = true, true, 0, false
	p.solo = rng.IntN(8) > 0
	if rng.IntN(2) == 0 {
		p.Steps = append(p.Steps, Step{At: span(rng, planTime/4, planTime), Kind: Kill, Client: 1, D: span(rng, 0, 100*ms)})
		sortSteps(p.Steps)
	}
}

// liarStart lets the first client get the blanket lease before the liar opens its session.
func (p *Plan) liarStart() int64 {
	if !p.blanket {
		return 0
	}
	return span(p.rand("liar's start"), 0, planTime)
}

func (s *blanketStats) count(f meta.Frame) {
	switch f := f.(type) {
	case *meta.Blanket:
		s.blanketLeases++
		s.blanketPins += len(f.Orphans)
	case *meta.Recall:
		if f.Items[len(f.Items)-1].Ino == meta.EveryInode {
			s.blanketRecalls++
		}
	}
}

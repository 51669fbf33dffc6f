package sim

import (
	"math/rand/v2"
	"testing"

	"agentdrive/internal/testing/need"
)

// crowdWithLocks is a plan in which six mounts contend for a file, and often change it under a lock.
func crowdWithLocks(seed uint64) *Plan {
	const exclusive, blocking = 2, 4
	rng := rand.New(rand.NewPCG(seed, 1))
	p := &Plan{Seed: seed, Clients: 6, Leases: true, Slow: seed%2 == 0, Untrusted: seed%5 == 0}
	add := func(at int64, k Kind, client int, a, b, c uint32) {
		p.Steps = append(p.Steps, Step{At: at, Kind: k, Client: client, A: a, B: b, C: c})
	}
	use := func(at int64, client int) {
		add(at, pickKind(rng, hotContent), client, 0, rng.Uint32N(3), rng.Uint32()&^2|1)
	}
	add(100*ms, Create, 0, 0, 0, 1)
	for c := range p.Clients {
		add(800*ms+int64(c)*10*ms, Lookup, c, 0, 0, 0)
		add(1000*ms, Open, c, 0, 0, 0)
		add(1100*ms, Write, c, 0, 0, 1)
	}
	for at := 1200 * ms; at < planTime-time1; at += span(rng, 10*ms, 150*ms) {
		c := rng.IntN(p.Clients)
		add(at, Lock, c, 0, 0, exclusive|blocking)
		add(at+span(rng, 0, 60*ms), Write, c, 0, rng.Uint32N(3), 1)
		use(at+span(rng, 0, 60*ms), c)
		use(at+span(rng, 0, 60*ms), rng.IntN(p.Clients))
		add(at+span(rng, 0, 80*ms), Unlock, c, 0, 0, 0)
		for other := range p.Clients { // an unlock may have come before its lock was granted
			add(at+span(rng, 80*ms, 900*ms), Unlock, other, 0, 0, 0)
		}
	}
	for range rng.IntN(3) {
		p.Steps = append(p.Steps, newFault(rng, p.Clients))
	}
	sortSteps(p.Steps)
	return p
}

func TestLocksBringLeases(t *testing.T) {
	need.Time(t)
	plan := func(i int) *Plan { return crowdWithLocks(*firstFlag + uint64(i)) }
	rule := theRule(t)
	var sum Stats
	for i, res := range runAll(seedsUsual()/32, rule, plan) {
		sum.add(res.Stats)
		if res.Failure != nil {
			report(t, plan(i), rule, res.Failure)
			return
		}
	}
	t.Logf("%d locks came with a lease", sum.lockLeases)
	if sum.lockLeases == 0 {
		t.Error("no lock came with a lease")
	}
}

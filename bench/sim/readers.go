package sim

import "math/rand/v2"

// readersPlan has one mount fill a directory, and the others read its files in turn, as grep does,
// while the first overwrites some. Random plans rarely miss often enough to fetch extent maps with a listing.
func readersPlan(p *Plan, rng *rand.Rand) {
	const files, shortWrite = 4, 13 // only files within one block are prefetched
	p.Clients, p.Leases, p.prefetch = 4, true, true
	add := func(at int64, k Kind, client int, a, b, c uint32) {
		p.Steps = append(p.Steps, Step{At: at, Kind: k, Client: client, A: a, B: b, C: c})
	}
	for i := range uint32(files) {
		at := int64(i) * 20 * ms
		add(100*ms+at, Create, 0, 0, i, 1)
		add(300*ms+at, Open, 0, i, 0, 0)
		add(400*ms+at, Write, 0, i, 0, shortWrite)
		for c := 1; c < p.Clients; c++ {
			add(700*ms+at, Lookup, c, 0, i, 0)
			add(800*ms+at, GetAttr, c, 0, 0, 0) // of the directory
			add(900*ms+at, Open, c, i, 0, 0)
		}
	}
	add(500*ms, SyncAll, 0, 0, 0, 0)
	for at := 1100 * ms; at < planTime-time1; at += span(rng, 200*ms, 600*ms) {
		for i := range uint32(files) {
			for c := 1; c < p.Clients; c++ {
				add(at+int64(i)*20*ms, Read, c, i, 0, rng.Uint32())
			}
			if rng.IntN(2) == 0 {
				add(at+span(rng, 0, 200*ms), Write, 0, i, rng.Uint32N(8), shortWrite)
			}
		}
	}
	sortSteps(p.Steps)
}

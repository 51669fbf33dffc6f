package sim

import "math/rand/v2"

// largeBlock is a block size at which several files share a block.
const largeBlock = 256 * unit

// archiveNoise is what happens to the files while their block is open or being stored.
var archiveNoise = []weighted{
	{Unlink, 3}, {Rename, 3}, {Create, 4}, {Lookup, 3}, {Open, 3}, {Truncate, 2}, {Write, 3}, {Read, 6}, {Fsync, 2}, {Close, 1},
}

// archivePlan has one mount write files and set their attributes, as tar does, while all
// mounts read, overwrite and remove them.
func archivePlan(p *Plan, rng *rand.Rand) {
	const files = 4
	p.Leases, p.largeBlocks = true, true
	add := func(at int64, k Kind, client int, a, b, c uint32) {
		p.Steps = append(p.Steps, Step{At: at, Kind: k, Client: client, A: a, B: b, C: c})
	}
	for i := range uint32(files) {
		add(100*ms+int64(i)*20*ms, Create, 0, 0, i, 1)
		for c := range p.Clients {
			add(300*ms+int64(i)*20*ms, Lookup, c, 0, i, 0)
			add(500*ms, Open, c, i, 0, 0)
		}
	}
	for at := 600 * ms; at < planTime-time1; at += span(rng, 100*ms, 600*ms) {
		for i := range uint32(2 * files) {
			t := at + int64(i)*4*ms
			add(t, Write, 0, i%files, rng.Uint32(), 4*rng.Uint32N(24))
			add(t+2*ms, Chmod, 0, 1+i%files, rng.Uint32(), 0)
		}
		for range rng.IntN(8) {
			client := rng.IntN(p.Clients) * rng.IntN(2)
			add(at+span(rng, 0, 60*ms), pickKind(rng, archiveNoise), client, rng.Uint32(), rng.Uint32(), rng.Uint32())
		}
	}
	for range rng.IntN(4) {
		p.Steps = append(p.Steps, newFault(rng, p.Clients))
	}
	sortSteps(p.Steps)
}

package sim

import "math/rand/v2"

// focusPlan has two mounts with slow kernels repeat one of three scenes: a few requests about one thing
// within milliseconds. They find races of microseconds between a kernel, its adapter and the servers.
func focusPlan(p *Plan, rng *rand.Rand) {
	p.Clients, p.Leases, p.Slow = 2, true, true
	add := func(at int64, k Kind, c int, a, b, x uint32) {
		p.Steps = append(p.Steps, Step{At: at, Kind: k, Client: c, A: a, B: b, C: x})
	}
	for i := range uint32(2) {
		add(1*ms, Create, 1, 0, i, 1)
	}
	scene := [...]func(*rand.Rand, int64, adder){meeting, listing, ownChange}[rng.IntN(3)]
	for at := 300 * ms; at < planTime-300*ms; at += span(rng, 80*ms, 300*ms) {
		scene(rng, at, add)
	}
	sortSteps(p.Steps)
}

type adder func(at int64, k Kind, client int, a, b, c uint32)

// meeting: a kernel meets an inode anew while the other mount changes it.
func meeting(rng *rand.Rand, at int64, add adder) {
	add(at, Forget, 0, 1, 0, 0)
	add(at, Forget, 0, 1, 0, 0)
	b := rng.Uint32N(2)
	add(at+5*ms, Lookup, 0, 0, b, 0)
	add(at+5*ms+span(rng, 0, 30*ms), Chmod, 1, 1+b, rng.Uint32(), 0)
	for range 6 {
		add(at+span(rng, 20*ms, 120*ms), Lookup, 0, 0, b, 0)
	}
}

// listing: a directory is listed while the other mount changes its names.
func listing(rng *rand.Rand, at int64, add adder) {
	for range 4 {
		add(at+span(rng, 0, 20*ms), ReadDir, 0, 0, 7, 0)
	}
	for range 3 {
		add(at+span(rng, 0, 20*ms), pickKind(rng, focusNames), 1, 0, rng.Uint32N(4), rng.Uint32N(4)<<8|1)
	}
	if rng.IntN(2) == 0 {
		add(at+span(rng, 0, 10*ms), pickKind(rng, focusNames), 0, 0, rng.Uint32N(6), 1)
	}
	for range 8 {
		add(at+span(rng, 5*ms, 60*ms), Lookup, 0, 0, rng.Uint32N(4), 0)
	}
}

// ownChange: processes of one mount look while others of it change things.
func ownChange(rng *rand.Rand, at int64, add adder) {
	for range 3 {
		add(at+span(rng, 0, 3*ms), pickKind(rng, focusChanges), 0, rng.Uint32N(3), rng.Uint32N(3), rng.Uint32()&^2)
	}
	for range 12 {
		add(at+span(rng, 0, 8*ms), pickKind(rng, hotReads), 0, rng.Uint32N(3), rng.Uint32N(3), 0)
	}
	if rng.IntN(3) == 0 {
		add(at+span(rng, 0, 30*ms), pickKind(rng, hotReads), 1, rng.Uint32N(3), 7, 0)
	}
}

var (
	focusNames   = []weighted{{Create, 3}, {Unlink, 3}, {Rename, 1}}
	focusChanges = []weighted{{Chmod, 5}, {Create, 2}, {Unlink, 1}, {Link, 2}, {Rename, 1}}
)

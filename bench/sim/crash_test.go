package sim

import (
	"flag"
	"math/rand/v2"
	"testing"

	"agentdrive/internal/testing/need"
)

var pointsFlag = flag.Int("sim.points", 0, "strike a client at so many points of each plan instead of the usual number")

// strikePlan gives the first client names and content to work on, while the
// second looks and writes too.
func strikePlan(seed uint64) *Plan {
	rng := rand.New(rand.NewPCG(seed, 0x64696573))
	p := &Plan{Seed: seed, Clients: 2, Leases: true}
	add := func(at int64, k Kind, c int, a, b, x uint32) {
		p.Steps = append(p.Steps, Step{At: at, Kind: k, Client: c, A: a, B: b, C: x})
	}
	add(1*ms, Mkdir, 0, 0, 3, 0)
	for i := range uint32(2) {
		add(5*ms, Create, 0, 0, i, 1)
		add(150*ms, Lookup, 1, 0, i, 0)
		add(160*ms, Open, 0, i, 0, 0)
	}
	for range 30 {
		add(span(rng, 200*ms, 900*ms), pickKind(rng, strikeWork), 0, rng.Uint32(), rng.Uint32(), rng.Uint32())
	}
	for range 8 {
		add(span(rng, 200*ms, 5*s), pickKind(rng, strikeLooks), 1, rng.Uint32(), rng.Uint32(), rng.Uint32())
	}
	for range 12 { // after a pause
		add(span(rng, 3500*ms, 5*s), pickKind(rng, strikeWork), 0, rng.Uint32(), rng.Uint32(), rng.Uint32())
	}
	sortSteps(p.Steps)
	return p
}

var (
	strikeWork = []weighted{{Create, 5}, {Unlink, 2}, {Rename, 4}, {Link, 2}, {Chmod, 1}, {Truncate, 1}, {Open, 2},
		{Write, 10}, {Append, 1}, {Fsync, 2}, {Store, 2}, {Lock, 1}, {Read, 2}}
	strikeLooks = []weighted{{Lookup, 4}, {ReadDir, 2}, {Open, 3}, {Read, 5}, {Write, 2}, {Chmod, 1}, {Create, 1}}
)

// everyPoint is more points than any plan has.
const everyPoint = 1 << 20

// strikeAll lets a fault hit the first client at points spread over its work,
// each in a run of its own, and adds up what came of them.
func strikeAll(t *testing.T, points int, kind Kind, d int64) (sum Result) {
	t.Helper()
	plans := uint64(3)
	if raceEnabled {
		plans, points = 1, 8
	}
	for seed := uint64(1); seed <= plans; seed++ {
		p := strikePlan(seed)
		whole := Run(p, NoRule, nil)
		if whole.Failure != nil {
			t.Fatalf("plan %d without a strike: %v", seed, whole.Failure)
		}
		if *pointsFlag != 0 {
			points = *pointsFlag
		}
		step := max(whole.Points/points, 1)
		first := 1 + int(seed)%step
		struck := func(i int) *Plan {
			q := *p
			q.Strike = Strike{Point: first + i*step, Kind: kind, D: d}
			return &q
		}
		for i, r := range runAll((whole.Points-first)/step+1, NoRule, struck) {
			if r.Failure != nil {
				t.Fatalf("plan %d, %s at point %d of %d: %v", seed, kindNames[kind], first+i*step, whole.Points, r.Failure)
			}
			sum.Points++
			sum.Lost += r.Lost
			sum.Told += r.Told
			sum.Stats.add(r.Stats)
		}
	}
	t.Logf("%d runs, %d operations lost, %d errors told of losses, %+v", sum.Points, sum.Lost, sum.Told, sum.Stats)
	return sum
}

// TestClientDiesAnywhere: wherever a client dies, between two effects of its core
// too, what is left is what promise P2 allows: a prefix of its operations, of each
// file a prefix of its writes, no name without its data, and no more than half a
// second lost.
func TestClientDiesAnywhere(t *testing.T) {
	need.Time(t)
	if sum := strikeAll(t, everyPoint, Kill, 300*ms); sum.Stats.Kills == 0 || !raceEnabled && sum.Lost == 0 {
		t.Errorf("nothing was at risk: %+v", sum)
	}
}

// TestClientSleepsAnywhere: a client that was paused for longer than the session TTL
// serves nothing stale, its late operations are refused, and the applications whose
// files or directories lost something get an error.
func TestClientSleepsAnywhere(t *testing.T) {
	need.Time(t)
	if sum := strikeAll(t, 60, PauseClient, 3*s); sum.Stats.Evictions == 0 || !raceEnabled && (sum.Lost == 0 || sum.Told == 0) {
		t.Errorf("nothing was at risk: %+v", sum)
	}
}

// The other clients wait, with locked pages, while a new leader replays the write log of a dead one.
func TestReplayEvictsNoBystander(t *testing.T) {
	plan := func(i int) *Plan {
		seed := *firstFlag + uint64(i)
		rng := rand.New(rand.NewPCG(seed, 0))
		p := &Plan{Seed: seed, Clients: 3, Leases: true, Untrusted: i%2 == 0, features: features{writeLogs: true}}
		add := func(at int64, k Kind, c int, a, b uint32, d int64) {
			p.Steps = append(p.Steps, Step{At: at, Kind: k, Client: c, A: a, B: b, C: rng.Uint32(), D: d})
		}
		for c := range p.Clients {
			add(300*ms, Create, c, 0, uint32(c), 0)
			add(800*ms, Open, c, 0, 0, 0)
		}
		for at := 900 * ms; at < 1600*ms; at += 50 * ms {
			add(at, WriteSync, 0, 0, 0, 0)
		}
		add(1400*ms, Partition, 0, allNodes, 0, 4*s)
		add(1600*ms, Kill, 0, 0, 0, 4*s)
		add(1600*ms, Elect, 0, 1, 0, 0)
		add(900*ms, Lock, 1, 0, 0, 0)
		for range 20 {
			add(span(rng, 900*ms, 3*s), pickKind(rng, strikeLooks), 1+rng.IntN(2), 0, rng.Uint32(), 0)
		}
		sortSteps(p.Steps)
		return p
	}
	replayed := 0
	for i, r := range runAll(seedsUsual()/40, NoRule, plan) {
		replayed += r.Stats.replayed
		if r.Failure != nil || r.Stats.Evictions > 0 {
			t.Errorf("seed %d: %d evictions, %v", plan(i).Seed, r.Stats.Evictions, r.Failure)
		}
	}
	if replayed == 0 {
		t.Error("nothing was replayed")
	}
}

package sim

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
)

var (
	seedFlag   = flag.Uint64("sim.seed", 0, "run only this seed; with -v its trace is printed")
	countFlag  = flag.Int("sim.seeds", 0, "run so many seeds instead of the usual number")
	firstFlag  = flag.Uint64("sim.first", 1, "begin with this seed")
	tailFlag   = flag.Int("sim.tail", 60, "print so many lines of a shrunk plan's trace")
	shrinkFlag = flag.Int("sim.shrink", 3, "shrink so many of the plans that fail")
	breakFlag  = flag.String("sim.break", "none", "break this rule, see rules.go")
)

// TestMain: each run leaves a small world behind, thousands in all; collecting
// them less often saves a third of the time.
func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
	os.Exit(m.Run())
}

// seedsUsual is how many seeds a test runs.
func seedsUsual() int {
	switch {
	case *countFlag > 0:
		return *countFlag
	case raceEnabled:
		return 40
	}
	return testsize.Of(1000, 5000)
}

// runAll runs plans made by their numbers, on all processors. Each is a world of
// its own, so the results do not depend on that.
func runAll(n int, rule Rule, plan func(i int) *Plan) []Result {
	results := make([]Result, n)
	var next atomic.Int64
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for i := next.Add(1) - 1; i < int64(n); i = next.Add(1) - 1 {
				results[i] = Run(plan(int(i)), rule, nil)
			}
		})
	}
	workers.Wait()
	return results
}

func theRule(t *testing.T) Rule {
	t.Helper()
	rule, ok := ParseRule(*breakFlag)
	if !ok {
		t.Fatalf("no rule %q; there are %v", *breakFlag, Rules())
	}
	return rule
}

// report prints what failed, the way to see it again, and a minimal plan.
func report(t *testing.T, p *Plan, rule Rule, f *Failure) {
	t.Helper()
	small := Shrink(p, 600, func(q *Plan) bool { g := Run(q, rule, nil).Failure; return g != nil && alike(f, g) })
	var trace bytes.Buffer
	res := Run(small, rule, &trace)
	t.Errorf("seed %d: %v\nreplay with: go test ./bench/sim -run TestSeeds -v -sim.seed=%d -sim.break=%v\n"+
		"shrunk to %d of %d steps, which fail with: %v\n%v\nlast lines of its trace:\n%s",
		p.Seed, f, p.Seed, rule, len(small.Steps), len(p.Steps), res.Failure, small, tail(trace.String(), *tailFlag, res.Failure))
}

// alike reports whether two failures look like one fault: shrinking must not
// wander from one to another.
func alike(a, b *Failure) bool {
	word := func(f *Failure) string {
		text := strings.Map(func(r rune) rune {
			if r >= '0' && r <= '9' {
				return -1
			}
			return r
		}, f.What)
		list := strings.Fields(text)
		return strings.Join(list[:min(len(list), 6)], " ")
	}
	return word(a) == word(b)
}

// tail gives the last lines up to a failure, without renewals.
func tail(text string, n int, f *Failure) string {
	over := false
	lines := slices.DeleteFunc(strings.Split(strings.TrimSpace(text), "\n"), func(line string) bool {
		var at float64
		if k, _ := fmt.Sscanf(line, "%f", &at); k == 1 && f != nil {
			over = over || at > float64(f.At)/1e9+0.01
		}
		return over || strings.Contains(line, "*meta.Renew")
	})
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

// TestSeeds runs the cores through the usual seeds, or through the one asked
// for.
func TestSeeds(t *testing.T) {
	need.Time(t)
	rule := theRule(t)
	if *seedFlag != 0 {
		var trace bytes.Buffer
		p := NewPlan(*seedFlag)
		res := Run(p, rule, &trace)
		if testing.Verbose() {
			fmt.Print(trace.String())
		}
		t.Logf("%+v", res)
		if res.Failure != nil && *shrinkFlag == 0 {
			t.Errorf("%v\n%v", res.Failure, p)
		} else if res.Failure != nil {
			report(t, p, rule, res.Failure)
		}
		return
	}
	sum := runSeeds(t, *firstFlag, seedsUsual())
	// A run in which nothing happens proves nothing.
	for what, n := range map[string]int{
		"elections": sum.Elections, "crashes": sum.Crashes, "evictions": sum.Evictions, "resumed sessions": sum.Resumes,
		"repeated operations": sum.Resent, "orphans": sum.Orphans, "blocks": sum.Blocks, "sessions over the lease limit": sum.Crowded,
		"prefetches": sum.Prefetches, "maps in listings": sum.ListedMaps, "maps in trees": sum.treeMaps, "hits in shared files": sum.sharedHits,
		"replayed write logs": sum.replayed, "postponed recalls": sum.Postponed, "drive leases": sum.driveLeases,
		"removals in one step": sum.forgotten, "moves out of subtrees": sum.departures, "rollbacks of cached files": sum.rolledBack,
	} {
		if n == 0 {
			t.Errorf("the seeds have no %s", what)
		}
	}
}

// runSeeds runs n seeds, and reports those that fail.
func runSeeds(t *testing.T, first uint64, n int) (sum Stats) {
	t.Helper()
	const batch = 1000
	rule, failed := theRule(t), 0
	for done := 0; done < n; done += batch {
		plan := func(i int) *Plan { return NewPlan(first + uint64(done+i)) }
		for i, res := range runAll(min(batch, n-done), rule, plan) {
			sum.add(res.Stats)
			if res.Failure == nil {
				continue
			}
			if failed++; failed > *shrinkFlag {
				t.Errorf("seed %d: %v", plan(i).Seed, res.Failure)
			} else {
				report(t, plan(i), rule, res.Failure)
			}
		}
		t.Logf("%d of %d seeds from %d, %d failed", min(done+batch, n), n, first, failed)
	}
	t.Logf("%+v", sum)
	return sum
}

// TestFewSeeds gives a quick run some random plans, which TestSeeds does not repeat.
func TestFewSeeds(t *testing.T) {
	plan := func(i int) *Plan { return NewPlan(10_000 + uint64(i) + uint64(i/40)*firstDatabaseSeed) }
	for i, res := range runAll(44, NoRule, plan) {
		if res.Failure != nil {
			report(t, plan(i), NoRule, res.Failure)
		}
	}
}

// TestRareSeeds runs plans with cases that the seeds of a short run do not reach.
func TestRareSeeds(t *testing.T) {
	for name, seed := range map[string]uint64{
		"a subtree's mount renames into a deleted directory":     3007641,
		"a client truncates after its session was ended early":   3018740,
		"replies overtake that of a chmod in the kernel":         3023401,
		"an invalidation waits behind many readers of a page":    3038175,
		"an expired session resumes after a liar's claim":        3039695,
		"the liar has also asked for its claimed lease again":    3041669,
		"a stat of a lost chmod returns long after the loss":     700017129,
		"a release is ready before the downgrade of its lease":   2415632288,
		"the last leader reports a liar's unchecked claim":       1070153942,
		"a flock overtakes an earlier flock of the same owner":   2173099070,
		"a rename replaces a directory that was prefetched":      2002173089985,
		"an append lands on a dirty page of a shortened file":    2173100205,
		"a file is opened after its lease was released":          2002173202225,
		"a name is recalled just after its timeout has ended":    2173319628,
		"a write outlasts one session and is lost with the next": 2173306835,
	} {
		t.Run(name, func(t *testing.T) {
			p := NewPlan(seed)
			if f := Run(p, NoRule, nil).Failure; f != nil {
				report(t, p, NoRule, f)
			}
		})
	}
}

// TestSameSeedSameTrace: a seed replays exactly.
func TestSameSeedSameTrace(t *testing.T) {
	need.Time(t)
	for i := range uint64(22) {
		seed := 1 + i%20 + i/20*firstDatabaseSeed
		var a, b bytes.Buffer
		first, second := Run(NewPlan(seed), NoRule, &a), Run(NewPlan(seed), NoRule, &b)
		if first.Hash != second.Hash || !bytes.Equal(a.Bytes(), b.Bytes()) {
			t.Fatalf("seed %d gives two traces: %x and %x, %d and %d bytes", seed, first.Hash, second.Hash, a.Len(), b.Len())
		}
	}
	if Run(NewPlan(1), NoRule, nil).Hash == Run(NewPlan(2), NoRule, nil).Hash {
		t.Fatal("two seeds give the same trace")
	}
}

// TestRulesAreNoticed breaks every rule: some seed of CI must catch it, soon.
func TestRulesAreNoticed(t *testing.T) {
	need.Time(t)
	if raceEnabled {
		t.Skip("the same runs as without the race detector")
	}
	for _, rule := range Rules() {
		t.Run(rule.String(), func(t *testing.T) {
			if u, ok := unitTests[rule.String()]; ok {
				u.check(t, rule)
				return
			}
			t.Parallel()
			p, f := notice(t, rule)
			if p == nil {
				t.Fatalf("no seed notices that %v is broken; if the cores have changed, look further (-sim.seeds 5000) "+
					"and note the seed in known_test.go", rule)
			}
			t.Logf("seed %d, %d steps: %v", p.Seed, len(p.Steps), f)
		})
	}
}

// check looks whether the test is there and breaks the rule.
func (u unitTest) check(t *testing.T, rule Rule) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("../..", u.dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		src, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		_, body, ok := strings.Cut(string(src), "func "+u.name+"(")
		if body, _, _ = strings.Cut(body, "\n}\n"); ok && strings.Contains(body, rule.String()) {
			return
		}
	}
	t.Fatalf("%s has no %s that breaks %v", u.dir, u.name, rule)
}

// directed is the plan made by hand, or found and shrunk, that notices a rule;
// nil: there is none.
func directed(rule Rule) (*Plan, error) {
	text, err := os.ReadFile(filepath.Join("testdata", "rules", rule.String()+".plan"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return ParsePlan(string(text))
}

// TestPlans runs the kept plans with every rule kept: nothing is wrong then.
func TestPlans(t *testing.T) {
	files, err := filepath.Glob("testdata/*/*.plan")
	if err != nil || len(files) == 0 {
		t.Fatalf("%d plans, %v", len(files), err)
	}
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		p, err := ParsePlan(string(text))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if again, err := ParsePlan(p.String()); err != nil || again.String() != p.String() {
			t.Errorf("%s: what is written is not what is read: %v", name, err)
		}
		if f := Run(p, NoRule, nil).Failure; f != nil {
			t.Errorf("%s: %v", name, f)
		}
	}
}

// TestShrink: a shrunk plan fails as well, and no step of it can go.
func TestShrink(t *testing.T) {
	const rule = ReclaimNothing
	bad := func(p *Plan) bool { return Run(p, rule, nil).Failure != nil }
	p, _ := notice(t, rule)
	if p == nil {
		t.Fatalf("no seed notices that %v is broken", rule)
	}
	small := Shrink(p, 5000, bad)
	if !bad(small) {
		t.Fatalf("seed %d: the shrunk plan does not fail:\n%v", p.Seed, small)
	}
	if len(small.Steps) > 12 {
		t.Errorf("seed %d: %d of %d steps are left:\n%v", p.Seed, len(small.Steps), len(p.Steps), small)
	}
	for i := range small.Steps {
		q := *small
		q.Steps = without(small.Steps, i, 1)
		if bad(&q) {
			t.Errorf("seed %d: step %d is not needed", p.Seed, i)
		}
	}
	t.Logf("seed %d, from %d steps:\n%v", p.Seed, len(p.Steps), small)
}

// TestNoFaultNoEviction: without faults nobody loses a session.
func TestNoFaultNoEviction(t *testing.T) {
	need.Time(t)
	for seed := uint64(1); seed <= 20; seed++ {
		p := NewPlan(seed)
		var calm []Step
		for _, x := range p.Steps {
			if x.Kind < Crash {
				calm = append(calm, x)
			}
		}
		p.Steps = calm
		res := Run(p, NoRule, nil)
		if res.Failure != nil || res.Stats.Evictions != 0 {
			t.Errorf("seed %d: %v, %+v", seed, res.Failure, res.Stats)
		}
	}
}

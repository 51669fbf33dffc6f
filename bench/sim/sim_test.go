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

	"agentdrive/internal/testing/testsize"
)

var (
	seedFlag  = flag.Uint64("sim.seed", 0, "run only this seed; with -v its trace is printed")
	countFlag = flag.Int("sim.seeds", 0, "run so many seeds instead of the usual number")
	firstFlag = flag.Uint64("sim.first", 1, "begin with this seed")
	tailFlag  = flag.Int("sim.tail", 60, "print so many lines of a shrunk plan's trace")
	breakFlag = flag.String("sim.break", "none", "break this rule, see rules.go")
)

// focusedUsual is how many focused plans run besides.
const focusedUsual = 120

// TestMain: each run leaves a small world behind, thousands in all; collecting
// them less often saves a third of the time.
func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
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
	return testsize.Of(500, 2500)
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

// untrustedPlan has mounts with and without the cluster key, and in two of three plans a modified client.
func untrustedPlan(i int) *Plan {
	p := NewPlan([]uint64{0, firstSliced, focused}[i%3] + *firstFlag + uint64(i/3))
	p.Untrusted, p.Liar = true, i/3%3 > 0
	return p
}

func TestUntrusted(t *testing.T) {
	rule := theRule(t)
	for i, res := range runAll(seedsUsual()/5, rule, untrustedPlan) {
		if res.Failure != nil {
			report(t, untrustedPlan(i), rule, res.Failure)
			t.Fatal("to replay it, run TestUntrusted with the same flags: TestSeeds has no untrusted mounts")
		}
	}
}

// TestSeeds runs the cores through the usual seeds, or through the one asked
// for.
func TestSeeds(t *testing.T) {
	rule := theRule(t)
	if *seedFlag != 0 {
		var trace bytes.Buffer
		p := NewPlan(*seedFlag)
		res := Run(p, rule, &trace)
		if testing.Verbose() {
			fmt.Print(trace.String())
		}
		t.Logf("%+v", res)
		if res.Failure != nil {
			report(t, p, rule, res.Failure)
		}
		return
	}
	var sum Stats
	failed, entries, checked := 0, 0, 0
	n, more := seedsUsual(), focusedUsual
	if raceEnabled {
		more = 10
	}
	plan := func(i int) *Plan {
		if i >= n {
			return NewPlan(focused + uint64(i-n))
		}
		if i%10 == 9 {
			return NewPlan(firstLogged + *firstFlag + uint64(i/10))
		}
		return NewPlan(*firstFlag + uint64(i))
	}
	for i, res := range runAll(n+more, rule, plan) {
		entries += res.Entries
		checked += res.Checked
		sum.add(res.Stats)
		if res.Failure == nil {
			continue
		}
		p := plan(i)
		if failed++; failed > 3 {
			t.Errorf("seed %d: %v", p.Seed, res.Failure)
			continue
		}
		report(t, p, rule, res.Failure)
	}
	t.Logf("%d entries, %d reads placed, %+v", entries, checked, sum)
	// A run in which nothing happens proves nothing.
	if sum.Requests == 0 || sum.Elections == 0 || sum.Crashes == 0 || sum.Evictions == 0 ||
		sum.Resumes == 0 || sum.Resent == 0 || sum.Orphans == 0 || sum.Blocks == 0 || sum.Crowded == 0 || checked == 0 ||
		sum.Prefetches == 0 || sum.ListedMaps == 0 || sum.replayed == 0 {
		t.Errorf("the seeds leave something out: %+v", sum)
	}
}

// TestTimeSlices runs plans in which all clients postpone recalls (rules S9 and C10).
func TestTimeSlices(t *testing.T) {
	plan := func(i int) *Plan { return NewPlan(firstSliced + *firstFlag + uint64(i)) }
	postponed, failed := 0, 0
	for i, res := range runAll(seedsUsual()/4, NoRule, plan) {
		postponed += res.Stats.Postponed
		if res.Failure == nil {
			continue
		}
		if failed++; failed > 2 {
			t.Errorf("seed %d: %v", plan(i).Seed, res.Failure)
		} else {
			report(t, plan(i), NoRule, res.Failure)
		}
	}
	t.Logf("%d recalls were postponed", postponed)
	if postponed == 0 {
		t.Error("no recall was postponed")
	}
}

// currentSeed cycles through the kinds of plans.
func currentSeed(i int) uint64 {
	return firstCurrent + []uint64{0, firstSliced, focused, firstLogged}[i%4] + *firstFlag + uint64(i/4)
}

// TestDriveLease runs plans in which a mount is often alone on its drive (rules S12 and C14). In
// every fifth, the mounts are untrusted.
func TestDriveLease(t *testing.T) {
	plan := func(i int) *Plan {
		p := NewPlan(currentSeed(i))
		p.Untrusted = p.Untrusted || i%5 == 0
		p.Liar = i%10 == 0 && !p.hasWriteLogs()
		return p
	}
	rule, failed := theRule(t), 0
	var sum Stats
	for i, res := range runAll(seedsUsual()/2, rule, plan) {
		sum.add(res.Stats)
		if res.Failure == nil {
			continue
		}
		if failed++; failed > 2 {
			t.Errorf("seed %d: %v", plan(i).Seed, res.Failure)
		} else {
			report(t, plan(i), rule, res.Failure)
		}
	}
	t.Logf("%d drive leases, %d pages of trees with %d maps, %d inodes deleted with their names", sum.driveLeases, sum.treePages, sum.treeMaps, sum.forgotten)
	if sum.driveLeases == 0 || sum.treePages == 0 || sum.treeMaps == 0 || sum.forgotten == 0 {
		t.Errorf("the seeds leave something out: %+v", sum)
	}
}

// TestRareSeeds runs plans with cases that the seeds of a short run do not reach.
func TestRareSeeds(t *testing.T) {
	for name, seed := range map[string]uint64{
		"a rename replaces another inode than the kernel looked up": 2147484225,
		"one entry renames a file and writes to it":                 17179869488,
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
	for seed := uint64(1); seed <= 20; seed++ {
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
				t.Fatalf("%d seeds do not notice that %v is broken; if the cores have changed, look for another one (-sim.seeds 5000) "+
					"and note it in known_test.go", len(ruleSeeds(rule)), rule)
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

// ruleSeeds are the seeds that may notice a broken rule: the one that did last,
// then others.
func ruleSeeds(rule Rule) []uint64 {
	var list []uint64
	if seed := knownSeeds[rule.String()]; seed != 0 {
		list = append(list, seed)
	}
	n := 600
	if *countFlag > 0 {
		n = *countFlag
	}
	special := focused
	if strings.HasPrefix(rule.String(), "S11-") {
		special = firstLogged
	}
	if name := rule.String(); strings.HasPrefix(name, "S12-") || strings.HasPrefix(name, "C14-") {
		for i := range n {
			list = append(list, currentSeed(i))
		}
		return list
	}
	for i := range uint64(focusedUsual) {
		list = append(list, special+i)
	}
	for i := range uint64(n) {
		list = append(list, *firstFlag+i)
	}
	return list
}

// TestShrink: a shrunk plan fails as well, and no step of it can go.
func TestShrink(t *testing.T) {
	const rule = ReclaimNothing
	bad := func(p *Plan) bool { return Run(p, rule, nil).Failure != nil }
	for seed := uint64(1); seed <= 3; seed++ {
		p := NewPlan(seed)
		if !bad(p) {
			continue
		}
		small := Shrink(p, 5000, bad)
		if !bad(small) {
			t.Fatalf("seed %d: the shrunk plan does not fail:\n%v", seed, small)
		}
		if len(small.Steps) > 12 {
			t.Errorf("seed %d: %d of %d steps are left:\n%v", seed, len(small.Steps), len(p.Steps), small)
		}
		for i := range small.Steps {
			q := *small
			q.Steps = without(small.Steps, i, 1)
			if bad(&q) {
				t.Errorf("seed %d: step %d is not needed", seed, i)
			}
		}
		t.Logf("seed %d, from %d steps:\n%v", seed, len(p.Steps), small)
	}
}

// TestNoFaultNoEviction: without faults nobody loses a session.
func TestNoFaultNoEviction(t *testing.T) {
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

func TestBarriers(t *testing.T) {
	plan := func(i int) *Plan {
		p := NewPlan(*firstFlag + uint64(i))
		p.Barriers = true
		return p
	}
	for i, res := range runAll(seedsUsual()/5, theRule(t), plan) {
		if res.Failure != nil {
			t.Errorf("seed %d: %v", plan(i).Seed, res.Failure)
		}
	}
}

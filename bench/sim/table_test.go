package sim

import (
	"bytes"
	"flag"
	"fmt"
	"go/format"
	"os"
	"strings"
	"testing"
)

var writeFlag = flag.Bool("sim.write", false, "find a seed that notices each broken rule, and write known_test.go")

const knownFile = "known_test.go"

// TestTable writes the table of rules and seeds, if asked to.
func TestTable(t *testing.T) {
	if !*writeFlag {
		t.Skip("without -sim.write")
	}
	var known bytes.Buffer
	for _, rule := range Rules() {
		if _, ok := unitTests[rule.String()]; ok {
			continue
		}
		p, _ := notice(t, rule)
		if p == nil {
			t.Errorf("no seed notices %v", rule)
			continue
		}
		if kept, err := directed(rule); err != nil || kept == nil || kept.String() != p.String() {
			fmt.Fprintf(&known, "\t%q: %d,\n", rule.String(), p.Seed)
		}
	}
	src, err := os.ReadFile(knownFile)
	if err != nil {
		t.Fatal(err)
	}
	head, _, _ := strings.Cut(string(src), "var knownSeeds")
	text, err := format.Source([]byte(head + "var knownSeeds = map[string]uint64{\n" + known.String() + "}\n"))
	if err != nil {
		t.Fatal(err)
	}
	write(t, knownFile, string(text))
}

// notice finds what notices a broken rule: its plan, or the first seed.
func notice(t *testing.T, rule Rule) (*Plan, *Failure) {
	t.Helper()
	p, err := directed(rule)
	if err != nil {
		t.Fatal(err)
	}
	if p != nil {
		if f := Run(p, rule, nil).Failure; f != nil {
			return p, f
		}
	}
	seeds := ruleSeeds(rule)
	for n := 1; len(seeds) > 0; n = min(2*n, 64) { // mostly the first one does
		some := seeds[:min(n, len(seeds))]
		seeds = seeds[len(some):]
		plan := func(i int) *Plan {
			p := NewPlan(some[i])
			p.Liar = p.Liar || strings.HasPrefix(rule.String(), "U-")
			p.Untrusted = p.Untrusted || p.Liar || strings.HasPrefix(rule.String(), "A-")
			return p
		}
		for i, r := range runAll(len(some), rule, plan) {
			if r.Failure != nil {
				return plan(i), r.Failure
			}
		}
	}
	return nil, nil
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

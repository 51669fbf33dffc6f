package sim

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"go/format"
	"os"
	"slices"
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

// notice finds what notices a broken rule: its kept plan, the seed that did last, or the first of the likely seeds.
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
	if seed := knownSeeds[rule.String()]; seed != 0 {
		p := NewPlan(seed)
		if f := Run(p, rule, nil).Failure; f != nil {
			return p, f
		}
	}
	first := *firstFlag
	if slices.Contains(strings.Fields(likelyPlans["# databases"]), rule.String()) {
		first += firstDatabaseSeed
	} else if slices.Contains(strings.Fields(likelyPlans["with blanket"]), rule.String()) {
		first += firstBlanketSeed
	}
	for seed, left := first, cmp.Or(*countFlag, 600); left > 0; seed++ {
		if p := NewPlan(seed); mayNotice(p, rule) {
			if f := Run(p, rule, nil).Failure; f != nil {
				return p, f
			}
			left--
		}
	}
	return nil, nil
}

func mayNotice(p *Plan, rule Rule) bool {
	text := p.String()
	for word, rules := range likelyPlans {
		if slices.Contains(strings.Fields(rules), rule.String()) && !strings.Contains(text, word) {
			return false
		}
	}
	return true
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

package sim

import (
	"bytes"
	"flag"
	"fmt"
	"go/format"
	"os"
	"strconv"
	"strings"
	"testing"
)

var writeFlag = flag.Bool("sim.write", false, "find and shrink what notices each broken rule; write docs/design/simulation.md and known_test.go")

const (
	tableDoc  = "../../docs/design/simulation.md"
	knownFile = "known_test.go"
	tableMark = "<!-- table: go test ./bench/sim -run TestTable -sim.write -timeout 60m -->"
	tableEnd  = "<!-- end of table -->"
)

// TestTable writes the table of rules and seeds, if asked to.
func TestTable(t *testing.T) {
	if !*writeFlag {
		t.Skip("without -sim.write")
	}
	var table, known bytes.Buffer
	fmt.Fprintf(&table, "| Rule | Seed | Steps | Noticed as |\n|---|---|---|---|\n")
	for _, rule := range Rules() {
		if u, ok := unitTests[rule.String()]; ok {
			fmt.Fprintf(&table, "| `%v` | - | - | `%s`, %s, because %s |\n", rule, u.dir, u.name, u.why)
			continue
		}
		row := "| `%v` | - | - | no seed found |\n"
		p, f := notice(t, rule)
		if p == nil {
			t.Errorf("no seed notices %v", rule)
			fmt.Fprintf(&table, row, rule)
			continue
		}
		small := Shrink(p, 60, func(q *Plan) bool {
			g := Run(q, rule, nil).Failure
			return g != nil && alike(f, g)
		})
		what, _, _ := strings.Cut(Run(small, rule, nil).Failure.What, "\n")
		seed := strconv.FormatUint(p.Seed, 10)
		if kept, err := directed(rule); err == nil && kept != nil && kept.String() == p.String() {
			seed = "plan"
		} else {
			fmt.Fprintf(&known, "\t%q: %d,\n", rule.String(), p.Seed)
		}
		fmt.Fprintf(&table, "| `%v` | %s | %d of %d | %s |\n", rule, seed, len(small.Steps), len(p.Steps), strings.ReplaceAll(what, "|", "/"))
		t.Logf("%v: seed %d, %d of %d steps", rule, p.Seed, len(small.Steps), len(p.Steps))
	}
	doc, err := os.ReadFile(tableDoc)
	if err != nil {
		t.Fatal(err)
	}
	head, rest, ok := strings.Cut(string(doc), tableMark)
	_, foot, ok2 := strings.Cut(rest, tableEnd)
	if !ok || !ok2 {
		t.Fatalf("%s has no place for the table", tableDoc)
	}
	write(t, tableDoc, head+tableMark+"\n\n"+table.String()+"\n"+tableEnd+foot)
	src, err := os.ReadFile(knownFile)
	if err != nil {
		t.Fatal(err)
	}
	head, _, _ = strings.Cut(string(src), "var knownSeeds")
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
		plan := func(i int) *Plan { return NewPlan(some[i]) }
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

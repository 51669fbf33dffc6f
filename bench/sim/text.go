package sim

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// String lists a plan, for people and for ParsePlan.
func (p *Plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d clients %d leases %v slow %v bytes %d files %d\n", p.Seed, p.Clients, p.Leases, p.Slow, p.Bytes, p.Files)
	if p.workload != "" {
		fmt.Fprintf(&b, "# %s\n", p.workload)
	}
	if p.oldVersion != 0 {
		fmt.Fprintf(&b, "version %d\n", p.oldVersion)
	}
	for _, f := range p.switches() {
		if *f.on {
			fmt.Fprintf(&b, "with %s\n", f.name)
		}
	}
	for _, x := range p.Steps {
		fmt.Fprintf(&b, "%v\n", x)
	}
	return b.String()
}

// ParsePlan reads what Plan.String wrote. Empty lines, and those that begin
// with #, mean nothing.
func ParsePlan(text string) (*Plan, error) {
	var p *Plan
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		var err error
		switch {
		case line == "" || line[0] == '#':
		case p == nil:
			p = &Plan{}
			_, err = fmt.Sscanf(line, "seed %d clients %d leases %t slow %t bytes %d files %d",
				&p.Seed, &p.Clients, &p.Leases, &p.Slow, &p.Bytes, &p.Files)
		case strings.HasPrefix(line, "version "):
			_, err = fmt.Sscanf(line, "version %d", &p.oldVersion)
		case strings.HasPrefix(line, "with "):
			err = p.turnOn(strings.TrimPrefix(line, "with "))
		default:
			var x Step
			if x, err = parseStep(line); err == nil {
				p.Steps = append(p.Steps, x)
			}
		}
		if err != nil {
			return nil, fmt.Errorf("line %d of the plan, %q: %w", i+1, line, err)
		}
	}
	if p == nil {
		return nil, fmt.Errorf("the plan is empty")
	}
	sortSteps(p.Steps)
	return p, nil
}

func (p *Plan) turnOn(name string) error {
	for _, f := range p.switches() {
		if f.name == name {
			*f.on = true
			return nil
		}
	}
	return fmt.Errorf("there is no feature %q", name)
}

func parseStep(line string) (x Step, err error) {
	var at, d float64
	var kind string
	if _, err = fmt.Sscanf(line, "%g c%d %s %d %d %d", &at, &x.Client, &kind, &x.A, &x.B, &x.C); err != nil {
		return x, err
	}
	i := slices.Index(kindNames[:], kind)
	if i < 0 {
		return x, fmt.Errorf("there is no step %q", kind)
	}
	if x.Kind = Kind(i); x.Kind >= Crash {
		_, rest, _ := strings.Cut(line, " for ")
		if _, err = fmt.Sscanf(rest, "%g", &d); err != nil {
			return x, fmt.Errorf("a fault needs its duration: %w", err)
		}
	}
	x.At, x.D = int64(math.Round(at*1e9)), int64(math.Round(d*1e9))
	return x, nil
}

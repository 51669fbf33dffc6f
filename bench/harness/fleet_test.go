package harness

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestFleetChecks(t *testing.T) {
	for want, damage := range map[string]func(a, b *agent) error{
		"":              func(a, b *agent) error { return nil },
		"shared log":    func(a, b *agent) error { return os.WriteFile(a.root+"/log", []byte(b.logLine(0)), 0o644) },
		"claimed twice": func(a, b *agent) error { b.claimed = append(b.claimed, a.claimed...); return nil },
		"and 1 done":    func(a, b *agent) error { return os.Remove(a.root + "/done/" + a.task(0)) },
		"no such file": func(a, b *agent) error {
			if err := os.Symlink("missing", a.root+"/link"); err != nil {
				return err
			}
			return os.Rename(a.root+"/link", a.root+"/status/1")
		},
		`contains ""`:     func(a, b *agent) error { return os.Truncate(a.root+"/status/1", 0) },
		"own status file": func(a, b *agent) error { return os.Remove(a.root + "/status/0") },
	} {
		agents, err := newFleet(taskRoutine, slices.Repeat([]string{t.TempDir() + "/fleet"}, 2))
		if err != nil {
			t.Fatal(err)
		}
		for _, a := range agents {
			if err := a.step(); err != nil {
				t.Fatal(err)
			}
			a.steps = append(a.steps, span{})
		}
		if err := damage(agents[0], agents[1]); err != nil {
			t.Fatal(err)
		}
		var got string
		for _, err := range []error{checkFleetLog(agents), checkFleetTasks(agents), agents[0].readPeers(0)} {
			if err != nil {
				got += err.Error()
			}
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestStepsWithin(t *testing.T) {
	between := func(from, to int64) span { return span{time.Unix(from, 0), time.Unix(to, 0)} }
	a := &agent{steps: []span{between(0, 1), between(1, 3), between(4, 5), between(9, 13), between(13, 14)}}
	times, count := stepsWithin([]*agent{a}, between(2, 10))
	if !slices.Equal(times, latencies{2000, 1000}) || count != 1.75 {
		t.Errorf("got %v ms and %v steps", times, count)
	}
}

func TestFleetReport(t *testing.T) {
	report := &Report{}
	table := report.addTable("Workloads", []string{"drive", "drive@old", "drive3", "drive3@old"})
	table.chooseReferences()
	if want := []Ratio{{"drive", "drive@old"}, {"drive3", "drive3@old"}}; !slices.Equal(table.Ratios, want) {
		t.Errorf("got the ratios %v, want %v", table.Ratios, want)
	}
	for i, ms := range []float64{10, 100, 1000} {
		table.add(Metric{mounts: 4 << i}, "drive", Sample{Value: ms})
	}
	var html strings.Builder
	if err := report.WriteHTML(&html); err != nil || !strings.Contains(html.String(), `points="0,300 300,150 600,0 "`) {
		t.Errorf("%v, or a wrong curve in:\n%s", err, &html)
	}
}

func TestTeamNoticesALostIncrement(t *testing.T) {
	agents, err := newFleet(teamRoutine, slices.Repeat([]string{t.TempDir() + "/team"}, 2))
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range slices.Repeat(agents, 10) {
		if err := a.step(); err != nil {
			t.Fatal(err)
		}
		a.steps = append(a.steps, span{})
	}
	if err := checkTeamCounter(agents); err != nil {
		t.Error(err)
	}
	agents[0].steps = append(agents[0].steps, span{})
	if checkTeamCounter(agents) == nil {
		t.Error("a step without an increment passes the check")
	}
}

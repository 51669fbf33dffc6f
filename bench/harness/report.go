package harness

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"agentdrive/bench/internal/benchtext"
)

// Report is the result of a run. It is also the output of --json.
type Report struct {
	Version  string    `json:"version"`
	Started  time.Time `json:"started"`
	Machine  string    `json:"machine"`
	Settings string    `json:"settings"`
	Tables   []*Table  `json:"tables"`
	Notes    []string  `json:"notes,omitempty"`
}

// Table has a row for each metric and a column for each target or size.
type Table struct {
	Title   string   `json:"title"`
	Columns []string `json:"columns"`
	Ratios  []Ratio  `json:"-"`
	Rows    []*Row   `json:"rows"`
}

// Ratio names two columns whose speed is compared.
type Ratio struct{ Subject, Reference string }

// Metric describes what a row measures.
type Metric struct {
	Name          string `json:"name"`
	Unit          string `json:"unit"`
	LowerIsBetter bool   `json:"lower_is_better"`
	durable       bool   // meaningless without a working fsync
	detail        bool   // it belongs to the measurement of an earlier row
	mounts        int    // if not 0, the row is a point in the plot of step times
}

// Row holds the results of one metric by column. Columns that were not measured are absent.
type Row struct {
	Metric
	Results map[string]*Result `json:"results"`
}

// Result summarizes the runs of one metric on one target.
type Result struct {
	Median  Sample   `json:"median"` // of each field separately
	Min     float64  `json:"min"`
	Max     float64  `json:"max"`
	Samples []Sample `json:"samples"`
}

// Sample is one measurement.
type Sample struct {
	Value  float64 `json:"value"`
	CPU    float64 `json:"cpu_seconds"` // of the whole machine
	Memory float64 `json:"memory_mib"`  // of the serving processes afterwards; 0 if none were found
}

func newReport(cfg *Config) *Report {
	settings := fmt.Sprintf("runs: %d, duration: %v", cfg.Runs, cfg.Duration)
	switch {
	case cfg.Sandboxes:
		settings = fmt.Sprintf("runs: %d, files: %d, size: %d MiB", cfg.Runs, cfg.Files, cfg.FileSize>>20)
	case !cfg.growth():
		tree := cmp.Or(cfg.Tree, fmt.Sprintf("generated, %d files", cmp.Or(cfg.TreeFiles, cfg.Files)))
		settings += fmt.Sprintf(", files: %d, fio size: %d MiB, tree: %s", cfg.Files, cfg.FileSize>>20, tree)
	}
	return &Report{Version: cfg.Version, Started: time.Now().UTC().Truncate(time.Second), Machine: benchtext.Machine(), Settings: settings}
}

func (r *Report) note(text string) {
	if !slices.Contains(r.Notes, text) {
		r.Notes = append(r.Notes, text)
	}
}

func (r *Report) addTable(title string, columns []string) *Table {
	t := &Table{Title: title, Columns: columns}
	r.Tables = append(r.Tables, t)
	return t
}

// chooseReferences compares a target with the same target under other programs and with its floor, and every column
// with ext4. Without those, the reference is the last column. All but volumes are also compared
// with the limit and the round trip.
func (t *Table) chooseReferences() {
	for _, column := range t.Columns {
		if kind := kindOf(column); kind != column && slices.Contains(t.Columns, kind) {
			t.Ratios = append(t.Ratios, Ratio{kind, column})
		}
		if !isFloor(column) && column != "ext4" && slices.Contains(t.Columns, floorOf(column)) {
			t.Ratios = append(t.Ratios, Ratio{column, floorOf(column)})
		}
	}
	reference := t.Columns[len(t.Columns)-1]
	if slices.Contains(t.Columns, "ext4") {
		reference = "ext4"
	} else if len(t.Ratios) > 0 {
		return
	}
	for _, column := range t.Columns {
		if column == reference || column == "limit" {
			continue
		}
		for _, other := range []string{"limit", roundTripTarget} {
			if other != reference && other != column && slices.Contains(t.Columns, other) && !strings.Contains(column, "volume") {
				t.Ratios = append(t.Ratios, Ratio{column, other})
			}
		}
		t.Ratios = append(t.Ratios, Ratio{column, reference})
	}
}

func (t *Table) add(m Metric, column string, s Sample) {
	i := slices.IndexFunc(t.Rows, func(r *Row) bool { return r.Metric == m })
	if i < 0 {
		i, t.Rows = len(t.Rows), append(t.Rows, &Row{Metric: m, Results: map[string]*Result{}})
	}
	samples := []Sample{s}
	if old := t.Rows[i].Results[column]; old != nil {
		samples = append(old.Samples, s)
	}
	var values, cpu, memory []float64
	for _, s := range samples {
		values, cpu, memory = append(values, s.Value), append(cpu, s.CPU), append(memory, s.Memory)
	}
	t.Rows[i].Results[column] = &Result{
		Median: Sample{benchtext.Median(values), benchtext.Median(cpu), benchtext.Median(memory)},
		Min:    slices.Min(values), Max: slices.Max(values), Samples: samples,
	}
}

// speed returns how many times faster the subject is than the reference.
func (r *Row) speed(ratio Ratio) (float64, bool) {
	a, b := r.Results[ratio.Subject], r.Results[ratio.Reference]
	if r.LowerIsBetter {
		a, b = b, a
	}
	if a == nil || b == nil || b.Median.Value == 0 {
		return 0, false
	}
	return a.Median.Value / b.Median.Value, true
}

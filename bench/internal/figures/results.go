package main

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/perf/benchfmt"

	"agentdrive/bench/harness"
)

// metric has the values of one measurement, one for each run.
type metric struct {
	runs          []float64
	lowerIsBetter bool
}

// result is a command's raw result with its metrics. The name of a metric is "ROW on COLUMN"
// for a report of the harness, and "BENCHMARK UNIT" for the output of a Go benchmark.
type result struct {
	rawResult
	metrics map[string]metric
}

// results has what one section is written from.
type results map[*command]*result

// load reads the results that a section needs. They must be of one build and machine, because its tables compare them.
func (j *job) load(s section) (results, error) {
	loaded := results{}
	for _, c := range slices.Concat(s.commands, s.references) {
		r := &result{metrics: map[string]metric{}}
		text, err := os.ReadFile(j.resultPath(c))
		if err != nil {
			return nil, fmt.Errorf("%s must be measured first: %w", c.name, err)
		}
		if err := json.Unmarshal(text, &r.rawResult); err != nil {
			return nil, fmt.Errorf("%s: %w", j.resultPath(c), err)
		}
		for _, out := range r.Outputs {
			if err := r.parse(out); err != nil {
				return nil, fmt.Errorf("%s: %w", j.resultPath(c), err)
			}
		}
		loaded[c] = r
		if first := loaded[s.commands[0]]; r.Build != first.Build || r.Machine != first.Machine {
			return nil, fmt.Errorf("%s and %s are of different builds or machines; measure both again", c.name, s.commands[0].name)
		}
	}
	return loaded, nil
}

// reportStart finds a JSON report, which "go test" surrounds with lines of its own.
var reportStart = regexp.MustCompile(`(?m)^\{`)

func (r *result) parse(out string) error {
	if at := reportStart.FindStringIndex(out); at != nil {
		return r.parseReport(out[at[0]:])
	}
	return r.parseBenchmarks(out)
}

func (r *result) add(name string, value float64, lowerIsBetter bool) {
	r.metrics[name] = metric{append(r.metrics[name].runs, value), lowerIsBetter}
}

func (r *result) parseReport(out string) error {
	var report harness.Report
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&report); err != nil {
		return err
	}
	for _, table := range report.Tables {
		for _, row := range table.Rows {
			for column, cell := range row.Results {
				for _, sample := range cell.Samples {
					r.add(row.Name+" on "+column, sample.Value, row.LowerIsBetter)
				}
			}
		}
	}
	return nil
}

// processorSuffix is what "go test" appends to a benchmark's name.
var processorSuffix = regexp.MustCompile(`-\d+$`)

func (r *result) parseBenchmarks(out string) error {
	reader := benchfmt.NewReader(strings.NewReader(out), "output")
	for reader.Scan() {
		if line, ok := reader.Result().(*benchfmt.Result); ok {
			for _, v := range line.Values {
				r.add(processorSuffix.ReplaceAllString(line.Name.String(), "")+" "+v.Unit, v.Value, false)
			}
		}
	}
	return reader.Err()
}

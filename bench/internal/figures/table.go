package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"agentdrive/bench/internal/benchtext"
)

// table says which metrics to show. Its labels are Markdown.
type table struct {
	corner  string
	rows    []row
	columns []column
}

// row has a label, and the part of a metric's name that all its cells share.
type row struct{ label, name string }

// column returns the text of a row's cell, or absent.
type column struct {
	label string
	cell  func(r results, row string) string
}

// absent is the cell of a metric that its target does not have, such as fsync on a filesystem in memory.
const absent = "-"

// series has one metric for each row. The row's name replaces the * in the pattern.
type series struct {
	command *command
	pattern string
}

func (s series) metric(r results, row string) (m metric, ok bool) {
	m, ok = r[s.command].metrics[strings.Replace(s.pattern, "*", row, 1)]
	return m, ok
}

// zeroFraction is removed, so that a count reads 17 and not 17.0.
var zeroFraction = regexp.MustCompile(`\.0+\b`)

// values is a column of medians with their spread.
func values(label string, s series) column {
	return column{label, func(r results, row string) string {
		if m, ok := s.metric(r, row); ok {
			return zeroFraction.ReplaceAllString(benchtext.Spread(m.runs), "")
		}
		return absent
	}}
}

// quotient is a column that divides the medians of a by those of b.
func quotient(label string, a, b series) column {
	return column{label, func(r results, row string) string {
		dividend, hasDividend := a.metric(r, row)
		divisor, hasDivisor := b.metric(r, row)
		if !hasDividend || !hasDivisor || benchtext.Median(divisor.runs) == 0 {
			return absent
		}
		return fmt.Sprintf("%.2f", benchtext.Median(dividend.runs)/benchtext.Median(divisor.runs))
	}}
}

// speed is a column that says how many times as fast the subject is as the reference, for times and for rates.
func speed(label string, subject, reference series) column {
	return column{label, func(r results, row string) string {
		if m, _ := subject.metric(r, row); m.lowerIsBetter {
			return quotient(label, reference, subject).cell(r, row)
		}
		return quotient(label, subject, reference).cell(r, row)
	}}
}

// markdown fails if a whole row or column is absent, which means that a benchmark has renamed or skipped a metric.
func (t table) markdown(r results) (string, error) {
	lines := [][]string{{t.corner}}
	for _, c := range t.columns {
		lines[0] = append(lines[0], c.label)
	}
	for _, row := range t.rows {
		line := []string{row.label}
		for _, c := range t.columns {
			line = append(line, c.cell(r, row.name))
		}
		if !slices.ContainsFunc(line[1:], func(cell string) bool { return cell != absent }) {
			return "", fmt.Errorf("the results have nothing for the row %q", row.label)
		}
		lines = append(lines, line)
	}
	for i, c := range t.columns {
		if !slices.ContainsFunc(lines[1:], func(line []string) bool { return line[1+i] != absent }) {
			return "", fmt.Errorf("the results have nothing for the column %q", c.label)
		}
	}
	return benchtext.Table(lines), nil
}

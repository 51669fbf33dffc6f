package main

import (
	_ "embed" // for the SVG template
	"fmt"
	"html/template"
	"slices"
	"strings"

	"agentdrive/bench/internal/benchtext"
)

// plot is a bar chart that has two bars for each row.
type plot struct {
	title              string
	rows               []row
	labels             [2]string
	reference, subject series
}

// The layout of plot.svg, in pixels.
const headerHeight, rowHeight, barHeight, longestBar = 56, 40, 15, 400

type drawnRow struct {
	Label string
	Y     int
	Bars  []drawnBar
}

// drawnBar has the lengths of a metric's median, lowest and highest value.
type drawnBar struct {
	Y                int
	Text             string
	Median, Min, Max float64
}

//go:embed plot.svg
var plotTemplate string

func (p *plot) svg(r results) (string, error) {
	runs, largest := make([][2][]float64, len(p.rows)), 0.0
	for i, row := range p.rows {
		for j, s := range []series{p.reference, p.subject} {
			m, ok := s.metric(r, row.name)
			if !ok {
				return "", fmt.Errorf("the results have no %q for the row %q", p.labels[j], row.label)
			}
			runs[i][j], largest = m.runs, max(largest, slices.Max(m.runs))
		}
	}
	scale := longestBar / largest
	var rows []drawnRow
	for i, row := range p.rows {
		drawn := drawnRow{Label: strings.ReplaceAll(row.label, "`", ""), Y: headerHeight + i*rowHeight}
		for j, values := range runs[i] {
			median := benchtext.Median(values)
			drawn.Bars = append(drawn.Bars, drawnBar{j * barHeight, benchtext.Number(median), scale * median, scale * slices.Min(values), scale * slices.Max(values)})
		}
		rows = append(rows, drawn)
	}
	image, err := template.New("plot").Parse(plotTemplate)
	if err != nil {
		return "", err
	}
	var text strings.Builder
	err = image.Execute(&text, struct {
		Title  string
		Labels [2]string
		Height int
		Rows   []drawnRow
	}{p.title, p.labels, headerHeight + len(rows)*rowHeight, rows})
	return text.String(), err
}

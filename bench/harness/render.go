package harness

import (
	_ "embed" // for the HTML template
	"fmt"
	"html/template"
	"io"
	"math"
	"strings"

	"agentdrive/bench/internal/benchtext"
)

const legend = "Values are medians, and ± is half the range of the runs. Ratios compare speed: above 1 is faster than the reference."

const resourceLegend = "CPU seconds of the whole machine during each measurement, and MiB of memory of the serving processes after it."

func (r *Result) text() string {
	if r == nil {
		return "-"
	}
	var values []float64
	for _, s := range r.Samples {
		values = append(values, s.Value)
	}
	return benchtext.Spread(values)
}

// grid is a table as text. Its first row is the header.
type grid [][]string

func (t *Table) values() grid {
	header := append([]string{"Measurement", "Unit"}, t.Columns...)
	for _, ratio := range t.Ratios {
		header = append(header, ratio.Subject+" / "+ratio.Reference)
	}
	g := grid{header}
	for _, row := range t.Rows {
		cells := []string{row.Name, row.Unit}
		for _, column := range t.Columns {
			cells = append(cells, row.Results[column].text())
		}
		for _, ratio := range t.Ratios {
			cell := "-"
			if speed, ok := row.speed(ratio); ok {
				cell = fmt.Sprintf("%.2f", speed)
			}
			cells = append(cells, cell)
		}
		g = append(g, cells)
	}
	return g
}

func (t *Table) resources() grid {
	g := grid{append([]string{"Measurement"}, t.Columns...)}
	for _, row := range t.Rows {
		if row.detail || row.Unit == "MiB" || row.Unit == "waits" {
			continue
		}
		cells := []string{row.Name}
		for _, column := range t.Columns {
			cell := "-"
			if r := row.Results[column]; r != nil {
				cell = fmt.Sprintf("%.2f s", r.Median.CPU)
				if r.Median.Memory > 0 {
					cell += fmt.Sprintf(", %.0f MiB", r.Median.Memory)
				}
			}
			cells = append(cells, cell)
		}
		g = append(g, cells)
	}
	return g
}

var markdownEscaper = strings.NewReplacer(`\`, `\\`, "|", `\|`, "<", `\<`, "[", `\[`, "*", `\*`, "`", "\\`", "\n", " ")

func (g grid) markdown() string {
	escaped := make([][]string, len(g))
	for i, row := range g {
		for _, cell := range row {
			escaped[i] = append(escaped[i], markdownEscaper.Replace(cell))
		}
	}
	return benchtext.Table(escaped)
}

func (r *Report) summary() string {
	return fmt.Sprintf("agentdrive %s on %s; %s.", r.Version, r.Machine, r.Settings)
}

// Markdown returns the report as Markdown tables.
func (r *Report) Markdown() string {
	text := markdownEscaper.Replace(r.summary()) + "\n" + legend + "\n"
	for _, t := range r.Tables {
		text += fmt.Sprintf("\n### %s\n\n%s", t.Title, t.values().markdown())
		if resources := t.resources(); len(resources) > 1 {
			text += fmt.Sprintf("\n%s\n\n%s", resourceLegend, resources.markdown())
		}
	}
	for _, note := range r.Notes {
		text += "\n" + markdownEscaper.Replace(note) + "\n"
	}
	return text
}

// colors is the number of colors in report.html.
const colors = 6

// bar is one bar of a chart. Lengths are percentages of the chart's largest sample.
type bar struct {
	Label, Text      string
	Color            int
	Median, Min, Max float64
}

func (t *Table) bars(row *Row) (bars []bar) {
	largest := math.SmallestNonzeroFloat64
	for _, r := range row.Results {
		largest = max(largest, r.Max)
	}
	for i, column := range t.Columns {
		if r := row.Results[column]; r != nil {
			bars = append(bars, bar{column, benchtext.Number(r.Median.Value), i % colors, 100 * r.Median.Value / largest, 100 * r.Min / largest, 100 * r.Max / largest})
		}
	}
	return bars
}

//go:embed report.html
var pageTemplate string

// WriteHTML writes the report as one page that needs no other files.
func (r *Report) WriteHTML(w io.Writer) error {
	page, err := template.New("report").Funcs(template.FuncMap{
		"values": (*Table).values, "resources": (*Table).resources, "bars": (*Table).bars, "plot": (*Table).plot,
	}).Parse(pageTemplate)
	if err != nil {
		return err
	}
	return page.Execute(w, struct {
		*Report
		Summary, Legend, ResourceLegend string
	}{r, r.summary(), legend, resourceLegend})
}

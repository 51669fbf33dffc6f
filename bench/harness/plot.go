package harness

import (
	"fmt"
	"math"
	"slices"

	"github.com/dustin/go-humanize"

	"agentdrive/bench/internal/benchtext"
)

// The size of a plot's area, as in report.html.
const plotWidth, plotHeight = 600, 300

// plot shows step times against the number of mounts. Both axes are logarithmic.
type plot struct {
	XTicks, YTicks []tick
	Curves         []curve
}

type tick struct {
	At   int
	Text string
}

type curve struct {
	Label  string
	Color  int
	Points []point
}

type point struct {
	X, Y int
	Text string
}

// logScale places v between 0, for low, and size, for high.
func logScale(v, low, high float64, size int) int {
	if low == high {
		return size / 2
	}
	return int(math.Round(float64(size) * math.Log(v/low) / math.Log(high/low)))
}

// plot returns nil if the table has no step times.
func (t *Table) plot() *plot {
	var rows []*Row
	var times []float64
	for _, row := range t.Rows {
		if row.mounts > 0 {
			rows = append(rows, row)
			for _, r := range row.Results {
				times = append(times, r.Median.Value)
			}
		}
	}
	if len(rows) == 0 {
		return nil
	}
	low, high := int(math.Floor(math.Log10(slices.Min(times)))), int(math.Ceil(math.Log10(slices.Max(times))))
	y := func(ms float64) int { return plotHeight - logScale(ms, math.Pow10(low), math.Pow10(high), plotHeight) }
	x := func(row *Row) int {
		return logScale(float64(row.mounts), float64(rows[0].mounts), float64(rows[len(rows)-1].mounts), plotWidth)
	}
	p := new(plot)
	for power := low; power <= high; power++ {
		p.YTicks = append(p.YTicks, tick{y(math.Pow10(power)), humanize.Commaf(math.Pow10(power))})
	}
	for _, row := range rows {
		p.XTicks = append(p.XTicks, tick{x(row), fmt.Sprint(row.mounts)})
	}
	for i, column := range t.Columns {
		c := curve{Label: column, Color: i % colors}
		for _, row := range rows {
			if r := row.Results[column]; r != nil {
				c.Points = append(c.Points, point{x(row), y(r.Median.Value), benchtext.Number(r.Median.Value)})
			}
		}
		if len(c.Points) > 0 {
			p.Curves = append(p.Curves, c)
		}
	}
	return p
}

// Package benchtext writes measurements as text, in the same way for "agentdrive bench" and for the manual.
package benchtext

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Median returns the median of at least one value.
func Median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[len(sorted)/2] + sorted[(len(sorted)-1)/2]) / 2
}

// Number formats v with three significant digits, or as a whole number.
func Number(v float64) string {
	if v >= 100 || v <= 0 {
		return humanize.Comma(int64(math.Round(v)))
	}
	return strconv.FormatFloat(v, 'f', 2-int(math.Floor(math.Log10(v))), 64)
}

// Spread formats the median of several runs, and half their range as a percentage of the median.
func Spread(runs []float64) string {
	median := Median(runs)
	if len(runs) == 1 || median == 0 {
		return Number(median)
	}
	return fmt.Sprintf("%s ±%.0f%%", Number(median), 50*(slices.Max(runs)-slices.Min(runs))/median)
}

// Table returns a Markdown table whose header is the first row. The cells are Markdown too.
// They are padded, so that the table is also readable in a terminal.
func Table(rows [][]string) string {
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], len([]rune(cell)))
		}
	}
	var b strings.Builder
	for n, row := range rows {
		for i, cell := range row {
			fmt.Fprintf(&b, "| %-*s ", widths[i], cell)
		}
		b.WriteString("|\n")
		if n == 0 {
			for _, width := range widths {
				b.WriteString("|" + strings.Repeat("-", width+2))
			}
			b.WriteString("|\n")
		}
	}
	return b.String()
}

// Machine describes this machine's processors, memory and kernel.
func Machine() string {
	var name unix.Utsname
	var info unix.Sysinfo_t
	_, _ = unix.Uname(&name), unix.Sysinfo(&info) // cannot fail with valid pointers
	model := unix.ByteSliceToString(name.Machine[:])
	if proc, err := procfs.NewDefaultFS(); err == nil {
		if cpus, err := proc.CPUInfo(); err == nil && len(cpus) > 0 && cpus[0].ModelName != "" {
			model = cpus[0].ModelName
		}
	}
	return fmt.Sprintf("%d CPUs (%s), %.0f GiB, Linux %s", runtime.NumCPU(), model,
		float64(info.Totalram)*float64(info.Unit)/(1<<30), unix.ByteSliceToString(name.Release[:]))
}

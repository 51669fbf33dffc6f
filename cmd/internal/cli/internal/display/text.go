// Package display formats the values and tables that several groups of commands print.
package display

import (
	"fmt"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"

	"github.com/dustin/go-humanize/english"
)

// OrEmpty makes an empty list of an absent one: JSON shows [] rather than null.
func OrEmpty[T any](v []T) []T {
	if v == nil {
		return []T{}
	}
	return v
}

// Count formats a number.
func Count(n uint64) string { return fmt.Sprint(n) }

// Size shows bytes for people.
func Size(n uint64) string {
	const units = "KMGTPE"
	if n < 1024 {
		return fmt.Sprintf("%d B", n)
	}
	v, i := float64(n)/1024, 0
	for v >= 1024 && i < len(units)-1 {
		v, i = v/1024, i+1
	}
	return fmt.Sprintf("%.1f %ciB", v, units[i])
}

// QuotePath quotes a path that is not safe to print.
func QuotePath(path string) string {
	if strings.ContainsFunc(path, func(r rune) bool { return !strconv.IsPrint(r) || r == utf8.RuneError }) {
		return strconv.Quote(path)
	}
	return path
}

// ShellQuote quotes a word for a POSIX shell.
func ShellQuote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }

// Plural formats a number with its noun, as in "2 nodes".
func Plural(n uint64, noun string) string { return english.Plural(int(n), noun, "") }

// Table replaces control characters, because cells may come from workloads.
func Table(header string, rows [][]string) string {
	var out strings.Builder
	w := tabwriter.NewWriter(&out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, header)
	for _, row := range rows {
		for i, cell := range row {
			row[i] = strings.Join(strings.FieldsFunc(cell, unicode.IsControl), " ")
		}
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	_ = w.Flush() // a builder does not fail
	return strings.TrimSuffix(out.String(), "\n")
}

// SizeIfKnown prints what an older server does not report as a dash.
func SizeIfKnown(bytes *uint64) string {
	if bytes == nil {
		return "-"
	}
	return Size(*bytes)
}

// Age prints seconds in the largest unit that divides them.
func Age(seconds uint64) string {
	for i, unit := range []uint64{86400, 3600, 60} {
		if seconds%unit == 0 {
			return fmt.Sprintf("%d%c", seconds/unit, "dhm"[i])
		}
	}
	return fmt.Sprintf("%ds", seconds)
}

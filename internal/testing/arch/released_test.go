package arch

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	record     = flag.String("record", "", "record the Go API and the metrics under this release name")
	recordFrom = flag.String("source", "../../..", "the directory in which the release to record is checked out")
)

// Every metric of a release is still registered, with the same type.
func TestReleasedMetrics(t *testing.T) {
	if *record != "" {
		recordRelease(t, "metrics", registeredMetrics(t, *recordFrom))
	}
	for _, metric := range without(released(t, "metrics"), registeredMetrics(t, "../../..")) {
		t.Errorf("released, but removed or changed: %s", metric)
	}
}

// recordRelease writes the record that the flag -record names.
func recordRelease(t *testing.T, kind string, lines []string) {
	text := strings.Join(lines, "\n") + "\n"
	if err := os.WriteFile("testdata/"+kind+"-"+*record+".txt", []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// released returns the sorted lines of testdata/KIND-*.txt.
func released(t *testing.T, kind string) (lines []string) {
	files, err := filepath.Glob("testdata/" + kind + "-*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no recorded releases: %v", err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		lines = append(lines, strings.Split(strings.TrimSpace(string(text)), "\n")...)
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// without returns the lines that are not in sorted.
func without(lines, sorted []string) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		_, found := slices.BinarySearch(sorted, line)
		return found
	})
}

// registeredMetrics returns the sorted names and types of the metrics in the source in dir.
func registeredMetrics(t *testing.T, dir string) []string {
	file := filepath.Join(t.TempDir(), "metrics.md")
	gen := exec.Command("go", "run", "./internal/obs/gen", ".", file)
	gen.Dir, gen.Stderr = dir, os.Stderr
	if err := gen.Run(); err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var metrics []string
	for _, row := range regexp.MustCompile("`(agentdrive_\\w+)` \\| (\\w+)").FindAllStringSubmatch(string(page), -1) {
		metrics = append(metrics, row[1]+" "+row[2])
	}
	slices.Sort(metrics)
	return slices.Compact(metrics)
}

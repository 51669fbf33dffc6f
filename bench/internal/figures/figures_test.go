package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const repository = "../../.."

func readPage(t *testing.T, dir, page string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, page))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestPagesHaveTheMarkersOfTheSections(t *testing.T) {
	want := map[string][]string{}
	for _, s := range sections {
		want[performancePage] = append(want[performancePage], s.name)
		if s.readme != nil {
			want[readmePage] = append(want[readmePage], s.name)
		}
	}
	marker := regexp.MustCompile(`<!-- (/?)figures:(.*?) -->`)
	for page, names := range want {
		var found []string
		for pair := range slices.Chunk(marker.FindAllStringSubmatch(readPage(t, repository, page), -1), 2) {
			if len(pair) != 2 || pair[0][1] != "" || pair[1][1] != "/" || pair[0][2] != pair[1][2] {
				t.Fatalf("%s: the marker after %s does not close it", page, pair[0][0])
			}
			found = append(found, pair[0][2])
		}
		slices.Sort(found)
		slices.Sort(names)
		if !slices.Equal(found, names) {
			t.Errorf("%s has markers for %v, want %v", page, found, names)
		}
	}
}

// printing returns a section whose command prints output.
func printing(t *testing.T, name, output, pattern string) section {
	file := filepath.Join(t.TempDir(), "output")
	if err := os.WriteFile(file, []byte(output), 0o644); err != nil {
		t.Fatal(err)
	}
	c := &command{name: name, line: "cat " + file}
	a, b := series{c, pattern + "a"}, series{c, pattern + "b"}
	columns := []column{values("A", a), values("B", b), speed("Speed", a, b)}
	return section{name: name, commands: []*command{c}, tables: []table{{"Work", []row{{"copy", "Copy"}}, columns}}}
}

func TestFailedSectionsLeaveTheOthersWritten(t *testing.T) {
	const report = `{"tables": [{"rows": [{"name": "Copy", "lower_is_better": true, "results": {
		"a": {"samples": [{"value": 3}, {"value": 5}, {"value": 4}]}, "b": {"samples": [{"value": 1}]}}}]}]}`
	failing := printing(t, "failing", report, "* on ")
	failing.commands[0].line += " /no/such/file"
	j := &job{build: "v1", results: t.TempDir(), pages: t.TempDir()}
	defer func(all []section) { sections = all }(sections)
	sections = []section{
		failing,
		printing(t, "renamed", strings.Replace(report, "Copy", "Move", 1), "* on "),
		printing(t, "report", "goos: linux\n"+report+"\nPASS\n", "* on "),
		printing(t, "benchmark", "BenchmarkCopy 1 10 a 40 b\nBenchmarkCopy-2 \t 1 \t 30 a\nPASS\n", "* "),
	}
	var page string
	for _, s := range sections {
		page += "prose\n<!-- figures:" + s.name + " -->\nold\n<!-- /figures:" + s.name + " -->\n"
	}
	path := filepath.Join(j.pages, performancePage)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, j.renderOnly = range []bool{false, true} {
		if err := os.WriteFile(path, []byte(page), 0o644); err != nil {
			t.Fatal(err)
		}
		err := j.run(t.Context(), "")
		if err == nil || !strings.Contains(err.Error(), "section failing") || !strings.Contains(err.Error(), "section renamed") {
			t.Errorf("got %v, want an error that names both failed sections", err)
		}
		got := readPage(t, j.pages, performancePage)
		for text, count := range map[string]int{
			"prose\n": 4, "\nold\n": 2, "Build `v1`": 2, "| copy | 4 ±25% | 1 | 0.25  |": 1, "| copy | 20 ±50% | 40 | 0.50  |": 1,
		} {
			if strings.Count(got, text) != count {
				t.Errorf("want %q %d times in:\n%s", text, count, got)
			}
		}
	}
}

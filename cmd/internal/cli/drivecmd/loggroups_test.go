package drivecmd

import (
	"fmt"
	"strings"
	"testing"
)

func TestLogGroups(t *testing.T) {
	for paths, want := range map[string]string{
		"":                                       "",
		"/":                                      "/ false 1 [0]",
		"/a/f /a/f":                              "/a/f false 2 [0 1]",
		"/a/f /b":                                "/a true 1 [0], /b false 1 [1]",
		"/app/src/a /app/README /app/src/b /app": "/app/src true 2 [0], /app/README false 1 [1], /app false 1 [1]",
	} {
		var entries []logEntry
		for i, path := range strings.Fields(paths) {
			entries = append(entries, logEntry{Path: path, Author: fmt.Sprint(i % 2)})
		}
		var got []string
		for _, g := range groupByPath(entries) {
			got = append(got, fmt.Sprintf("%s %v %d %v", g.Path, g.Dir, g.Changes, g.Authors))
		}
		if text := strings.Join(got, ", "); text != want {
			t.Errorf("%s: got %s, want %s", paths, text, want)
		}
	}
}

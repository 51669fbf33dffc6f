//go:build long

package main

import (
	"testing"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
)

// A section fails if its command does, or if a benchmark no longer reports a row that the section shows.
func TestEverySectionCanBeMeasured(t *testing.T) {
	need.FUSE(t)
	need.Admin(t)
	t.Chdir(repository)
	program, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	j := &job{program: program, build: "test", results: t.TempDir(), pages: t.TempDir(), quick: true}
	if err := j.run(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
}

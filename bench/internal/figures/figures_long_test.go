//go:build long

package main

import (
	"testing"

	"agentdrive/bench/cluster"
)

// A section fails if its command does, or if a benchmark no longer reports a row that the section shows.
func TestEverySectionCanBeMeasured(t *testing.T) {
	if why := cluster.Unfit(); why != "" {
		t.Skip(why)
	}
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

package state

import (
	"testing"

	"agentdrive/chunkserver/chunk"
)

func TestTermHistoryIncludesOnlyItsOwnPositions(t *testing.T) {
	// This history began with a copy that was made at entry 19.
	l := Lineage{Rollback: SetRollback{Epoch: 1}, Runs: []Run{{StartRun{ID: 7, Term: 2}, 10}, {StartRun{ID: 8, Term: 3}, 20}}}
	for p, want := range map[chunk.Position]bool{
		{}:                            true,
		{Epoch: 0, Index: 99, Run: 1}: true, // its loss was accepted
		{Epoch: 1, Index: 5, Run: 1}:  true, // before the runs that are kept
		l.Position(19):                true,
		l.Position(30):                true,
		{Epoch: 1, Index: 25, Run: 7}: false, // the original went on in the same term
		{Epoch: 1, Index: 25, Run: 9}: false, // or in another
		{Epoch: 1, Index: 31, Run: 8}: false,
		{Epoch: 2, Index: 15, Run: 7}: false,
	} {
		if got := l.Includes(p, 30); got != want {
			t.Errorf("%+v: %v, want %v", p, got, want)
		}
	}
}

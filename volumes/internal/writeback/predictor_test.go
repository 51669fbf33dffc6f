package writeback

import (
	"testing"

	"agentdrive/replication/writelog"
)

func TestPredictorLearnsEachPatternInTurn(t *testing.T) {
	var p flushPredictor
	for _, commit := range [][][]uint64{ // the pages of the writes before each flush
		{{1}},
		{{3, 7}, {1}, {1}, {1, 1}}, // SQLite on ext4
		{{1, 1, 1}},
	} {
		for round := range 20 {
			for _, writes := range commit {
				for i, pages := range writes {
					p.noteChange(writelog.Change{Len: pages << 12, Data: []byte{}})
					if want := i == len(writes)-1; round >= maxScore && p.expectsFlush() != want {
						t.Fatalf("%v, round %d: after write %d of %v, a flush is expected: %t", commit, round, i, writes, !want)
					}
				}
				if !p.noteFlush() || p.noteFlush() {
					t.Fatal("only the first flush follows a change")
				}
			}
		}
	}
}

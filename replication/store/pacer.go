package store

import (
	"sync"
	"time"
)

// tableBuiltMessage is what each goroutine of a compaction logs before it writes a table. The last argument is the time for that table.
const tableBuiltMessage = "[%d] LOG Compact. Added %d keys. Skipped %d keys. Iteration took: %v"

// urgentTables is the size of level 0 from which compactions are not paced. Badger stops commits at 2*maxWaitingTables.
const urgentTables = maxWaitingTables * 3 / 2

// maxRest bounds one rest. A table takes long if most of its keys are dropped, and a rest after that work would help nobody.
const maxRest = 500 * time.Millisecond

// pacer limits the compactions of a database to about one processor, and spreads their writes. Badger splits a
// large compaction among five goroutines, and has no option against that. They would delay each commit meanwhile.
//
// After each table, a goroutine rests for as long as the table has taken, and only one rest runs at a time.
// For example, five goroutines finish a table after 50 ms each. They continue 50, 100, 150, 200 and 250 ms
// later, and from then on take turns.
type pacer struct {
	stop <-chan struct{} // ends all rests

	mu       sync.Mutex // held during a rest; guards isUrgent
	isUrgent func() bool
}

// start begins the pacing. Badger may already compact while it opens.
func (p *pacer) start(isUrgent func() bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isUrgent = isUrgent
}

func (p *pacer) afterTable(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for took = min(took, maxRest); took > 0 && p.isUrgent != nil && !p.isUrgent(); took -= spacePoll {
		select {
		case <-p.stop:
			return
		case <-time.After(min(took, spacePoll)):
		}
	}
}

// isCompactionUrgent reports whether commits may soon have to wait for a compaction.
func (g *generation) isCompactionUrgent() bool {
	return g.reserve.Low() || !g.reserve.HasScratch() || g.level0() >= urgentTables
}

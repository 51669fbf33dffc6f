package writeback

// maxScore bounds how long a pattern takes to be forgotten.
const maxScore = 8

// pattern recognizes a user that flushes after each write, as a database does with its log.
type pattern struct {
	flushed uint64 // the last change before the last flush
	score   int
}

// noteFlush reports whether there has been a change since the last flush.
func (p *pattern) noteFlush(lastChange uint64) bool {
	changes := lastChange - p.flushed
	p.flushed = lastChange
	if changes == 1 {
		p.score = min(p.score+1, maxScore)
	} else if changes > 1 { // a wrong guess costs more than a right one saves
		p.score = max(p.score-3, 0)
	}
	return changes > 0
}

// expectsFlush reports whether a flush is likely to come next.
func (p *pattern) expectsFlush(lastChange uint64) bool {
	return lastChange == p.flushed+1 && p.score >= maxScore/2
}

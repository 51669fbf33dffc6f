package writeback

import (
	"math/bits"

	"agentdrive/replication/writelog"
)

const (
	// maxScore bounds how long a pattern takes to be forgotten.
	maxScore = 8
	// missPenalty is high because a wrong guess costs more than a right one saves.
	missPenalty = 3

	// A request in the history is one of these, or the magnitude of a write's length.
	flushRequest   = 0xff
	discardRequest = 0xfe
)

// flushPredictor guesses from the last eight requests whether a flush comes next, like a
// branch predictor. A database repeats the same few writes and flushes for each commit.
type flushPredictor struct {
	history uint64    // a byte for each request, the latest in the lowest
	scores  [256]int8 // by the hash of a history
}

func (p *flushPredictor) score() *int8 {
	const fibonacci = 0x9e3779b97f4a7c15
	return &p.scores[p.history*fibonacci>>56]
}

func (p *flushPredictor) noteChange(c writelog.Change) {
	if byte(p.history) != flushRequest {
		*p.score() = max(*p.score()-missPenalty, 0)
	}
	request := bits.Len64(c.Len)
	if c.Data == nil {
		request = discardRequest
	}
	p.history = p.history<<8 | uint64(request)
}

// noteFlush reports whether there has been a change since the last flush.
func (p *flushPredictor) noteFlush() bool {
	if p.history == 0 || byte(p.history) == flushRequest {
		return false
	}
	*p.score() = min(*p.score()+1, maxScore)
	p.history = p.history<<8 | flushRequest
	return true
}

// expectsFlush reports whether a flush is likely to follow the last change.
func (p *flushPredictor) expectsFlush() bool { return *p.score() >= maxScore/2 }

package history

import (
	"time"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// From meta.ClusterV5, a history keeps the state after each entry of its log, as far as the cost allows.
// It takes a checkpoint before a path gets its second entry in an interval, for example before a file that
// was just written is removed, replaced or written anew. Copying or installing a tree takes no such checkpoint.
//
// The servers do not see a file being closed. So a write counts as a new entry if it empties the file, or follows a pause.
const (
	// settleTime is the age from which a state is always kept. That takes at most one checkpoint in each such time.
	settleTime = int64(time.Second)
	// A younger state takes a checkpoint from a budget, which holds burstCheckpoints and regains one in each refillTime.
	burstCheckpoints = 32
	refillTime       = int64(time.Second)
)

// keepsVersion reports whether to take a checkpoint before a change, so that the result of an earlier entry stays.
// temporary is the result of temporaryOf.
func (r *Recorder) keepsVersion(c *tree.NameChange, temporary *record, batch *tree.Batch) (bool, error) {
	last, err := r.lastInInterval(truncate(c.Path))
	if last == nil && c.OldPath != "" && temporary == nil && err == nil {
		last, err = r.lastInInterval(truncate(c.OldPath))
	}
	if last == nil || err != nil {
		return false, err
	}
	switch isWrite := c.Op == meta.Written || c.Op == meta.AttrsSet; {
	case c.Op == meta.Created && last.Op != meta.Removed && !last.Departure: // it only opens the file
		return false, nil
	case isWrite && last.Op != meta.Renamed:
		if !c.Discards && r.now-r.Changed <= settleTime {
			return false, nil
		} else if err := batch.Flush(); err != nil { // it may have the file's size
			return false, err
		} else if hasData, err := r.paths.HasData(c.Ino); !hasData {
			return false, err
		}
	}
	return r.now-last.Time >= settleTime || r.takeFromBudget(), nil
}

// takeFromBudget reports whether the budget had a checkpoint left.
func (r *Recorder) takeFromBudget() bool {
	full := max(r.BudgetFull, r.now) + refillTime
	if full > r.now+burstCheckpoints*refillTime {
		return false
	}
	r.BudgetFull = full
	return true
}

// temporaryOf returns the creation of the temporary file if a change completes a save by rename, and otherwise nil.
// For example, sed -i creates /sedX1, writes it, and renames it over /f. A listing shows that as one write of /f.
func (r *Recorder) temporaryOf(author string, c *tree.NameChange) (*record, error) {
	if c.Op != meta.Renamed || !c.Discards || r.Sealed { // a listing may have shown the creation in a sealed interval
		return nil, nil
	}
	last, err := r.lastInInterval(c.OldPath)
	if last == nil || last.Op != meta.Created || last.Ino != c.Ino || last.Author != author || last.Via != "" || last.path() != c.OldPath {
		return nil, err
	}
	return last, nil
}

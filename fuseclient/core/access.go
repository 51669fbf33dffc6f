package core

import "agentdrive/metaserver/meta"

// listMode says what a listing fetches.
type listMode uint8

const (
	listAttrs listMode = 1 << iota // attributes and read leases
	listMaps                       // extent maps, and then the first bytes of files
	listWrite                      // write leases
)

func (m listMode) covers(o listMode) bool { return m&o == o }

const (
	trendStep      = 8   // score added for each file
	trendThreshold = 24  // score at which the trend is active
	trendMax       = 256 // largest score
	trendMaxDecay  = 16  // largest decay for one directory
)

// trend detects whether an application does the same thing to most files that
// it visits. Each such file raises a score, and each directory entry lowers it
// a little.
type trend struct {
	score int
	last  meta.Ino
}

func (t *trend) active() bool { return t.score >= trendThreshold }

func (t *trend) hit(ino meta.Ino) {
	if ino != t.last {
		t.last, t.score = ino, min(t.score+trendStep, trendMax)
	}
}

func (t *trend) decay(entries int) { t.score = max(t.score-min(entries, trendMaxDecay), 0) }

// accessPattern records how applications have been using files: whether they
// only look at attributes (find, git status), read them (grep) or change them
// (rm, chmod).
type accessPattern struct {
	reads, changes trend
}

func (a *accessPattern) mode() listMode {
	mode := listAttrs
	if a.reads.active() {
		mode |= listMaps
	}
	if a.changes.active() {
		mode |= listWrite
	}
	return mode
}

// decay lowers both scores when a directory with this many entries is entered.
func (a *accessPattern) decay(entries int) {
	a.reads.decay(entries)
	a.changes.decay(entries)
}

// leaseBatch returns how many extra write leases to request with the next one.
func (a *accessPattern) leaseBatch() int {
	if !a.changes.active() {
		return 0
	}
	return min(a.changes.score, meta.MaxWants-4)
}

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
	trendStep = 8   // for each file
	trendOn   = 24  // from this score on the trend holds
	trendMax  = 256 // largest score
	trendFade = 16  // largest loss for one directory
)

// trend tells whether an application does something to most files that it passes.
// Each such file raises a score, and each directory entry lowers it a little.
type trend struct {
	score int
	last  meta.Ino
}

func (t *trend) holds() bool { return t.score >= trendOn }

func (t *trend) note(ino meta.Ino) {
	if ino != t.last {
		t.last, t.score = ino, min(t.score+trendStep, trendMax)
	}
}

func (t *trend) pass(entries int) { t.score = max(t.score-min(entries, trendFade), 0) }

// access is how applications have been using files: whether they only look at
// attributes (find, git status), read them (grep) or change them (rm, chmod).
type access struct {
	reads, changes trend
}

func (a *access) mode() listMode {
	mode := listAttrs
	if a.reads.holds() {
		mode |= listMaps
	}
	if a.changes.holds() {
		mode |= listWrite
	}
	return mode
}

// pass notes that a directory with so many entries was entered.
func (a *access) pass(entries int) {
	a.reads.pass(entries)
	a.changes.pass(entries)
}

// leaseBatch is how many more write leases are worth acquiring with the next one.
func (a *access) leaseBatch() int {
	if !a.changes.holds() {
		return 0
	}
	return min(a.changes.score, meta.MaxWants-4)
}

package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A writer that uses time slices asks for its lease again as soon as it has given it up. If
// it got the lease before the read that caused the recall was answered, the reader would get
// no lease, and need another recall for its next call. So the writer's Acquire waits for that
// read, unless the read also waits for a third session, which may be dead.

// downgradeTable has, for each inode, the unanswered read that last downgraded its writer.
type downgradeTable map[meta.Ino]*request

// downgradingRead is the part of a request that the downgradeTable maintains.
type downgradingRead struct {
	writer     *session // the only session whose leases it has recalled
	several    bool     // it has recalled leases of more than one session
	downgraded []meta.Ino
	waiters    []func()
}

// add enters a read that is about to make these recalls.
func (t downgradeTable) add(r *request, targets []recallTarget) {
	if r.writer == nil {
		r.writer = targets[0].holder
	}
	r.several = r.several || slices.ContainsFunc(targets, func(x recallTarget) bool { return x.holder != r.writer })
	if r.several || !r.writer.usesTimeSlices() {
		t.remove(r)
		return
	}
	for _, target := range targets {
		if target.mode == meta.RecallDowngrade {
			t[target.ino] = r
			r.downgraded = append(r.downgraded, target.ino)
		}
	}
}

// find returns a read that has downgraded the session's lease on one of the inodes, or nil.
func (t downgradeTable) find(se *session, specs []latchSpec) *request {
	for _, spec := range specs {
		if r := t[spec.ino]; r != nil && r.writer == se {
			return r
		}
	}
	return nil
}

// remove ends the waits for a read.
func (t downgradeTable) remove(r *request) {
	for _, ino := range r.downgraded {
		if t[ino] == r {
			delete(t, ino)
		}
	}
	for _, fn := range r.waiters {
		r.se.drive.ready.push(fn)
	}
	r.downgraded, r.waiters = nil, nil
}

// afterAnswer runs fn when a read that is in the table leaves it.
func (r *downgradingRead) afterAnswer(fn func()) { r.waiters = append(r.waiters, fn) }

package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A writer that uses time slices asks for its lease again as soon as it has given it up. If
// it got the lease before the reads that caused the recall were answered, the readers would get
// no lease, and need another recall for their next calls. So the writer's Acquire waits for each
// such read, unless the read also waits for a third session, which may be dead.

// downgradeTable has, for each inode, the unanswered reads that have downgraded its writer.
type downgradeTable map[meta.Ino][]*request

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
		if target.mode == meta.RecallDowngrade && !slices.Contains(t[target.ino], r) {
			t[target.ino] = append(t[target.ino], r)
			r.downgraded = append(r.downgraded, target.ino)
		}
	}
}

// find returns the reads that have downgraded the session's leases on the inodes.
func (t downgradeTable) find(se *session, specs []latchSpec) (reads []*request) {
	for _, spec := range specs {
		for _, r := range t[spec.ino] {
			if r.writer == se {
				reads = append(reads, r)
			}
		}
	}
	return reads
}

// remove ends the waits for a read.
func (t downgradeTable) remove(r *request) {
	for _, ino := range r.downgraded {
		t[ino] = slices.DeleteFunc(t[ino], func(x *request) bool { return x == r })
		if len(t[ino]) == 0 {
			delete(t, ino)
		}
	}
	for _, fn := range r.waiters {
		r.se.drive.ready.push(fn)
	}
	r.downgraded, r.waiters = nil, nil
}

// afterAnswers runs fn when all the reads, which are in the table, have left it.
func afterAnswers(reads []*request, fn func()) {
	remaining := len(reads)
	for _, r := range reads {
		r.waiters = append(r.waiters, func() {
			if remaining--; remaining == 0 {
				fn()
			}
		})
	}
}

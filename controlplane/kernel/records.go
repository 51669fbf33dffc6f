// Package kernel is what every service of the control plane stands on:
// durable records, resources with desired and observed state, and loops that
// bring the one to the other.
//
// This package is not a supported API.
package kernel

import (
	"context"

	"agentdrive/metaserver/meta"
)

// Limits of a record. What does not fit is errs.Invalid.
const (
	MaxKey   = meta.MaxRecordKey   // bytes
	MaxValue = meta.MaxRecordValue // bytes
)

// MaxAnswer is the most records that List and Watch return at once.
const MaxAnswer = meta.MaxRecords

// Record is a value under a key, kept by the cluster in Raft group 0.
type Record struct {
	// Key is a path such as drive/WORKSPACE/NAME.
	Key string
	// Value is read-only for whoever gets it; nil in a change that removed the
	// record.
	Value []byte
	// Revision counts all changes of all records; it is that of the last
	// change of this one.
	Revision uint64
}

// Records keeps records. Every answer is linearizable. Safe for concurrent use.
type Records interface {
	// Get returns errs.NotExist for an unknown key.
	Get(ctx context.Context, key string) (Record, error)
	// List returns up to limit records (at most MaxAnswer, 0 too) whose keys
	// begin with prefix, by key, behind the key after ("" begins). Fewer may
	// come when they are large: only an empty answer is the end.
	List(ctx context.Context, prefix, after string, limit int) ([]Record, error)
	// Put writes a record if its revision is expect, 0 meaning that it does not
	// exist, and returns the new one. Otherwise errs.Exist (expect is 0),
	// errs.NotExist, or errs.Again (somebody changed it: read it again). The
	// caller keeps value.
	Put(ctx context.Context, key string, value []byte, expect uint64) (uint64, error)
	// Delete removes a record, under the same condition. When an answer was lost
	// on the way, errs.NotExist may come from the removal itself.
	Delete(ctx context.Context, key string, expect uint64) error
	// Watch waits until records under prefix have changed after revision since,
	// and returns their last states in order of revision, a removed one with a
	// nil value, with the revision to go on from. A record that was removed and
	// made again may come as both. errs.Range: since is too old
	// to be answered; take Now, list everything, and go on from there.
	Watch(ctx context.Context, prefix string, since uint64) ([]Record, uint64, error)
	// Now returns the revision of the last change.
	Now(ctx context.Context) (uint64, error)
}

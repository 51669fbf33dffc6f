// Package maintenance keeps the blocks of one Raft group in order while this server
// leads it: it audits, repairs, moves, converts and deletes them, and guards the
// group's buckets. Nothing here is stored outside the group's state, so a new leader
// simply starts over.
//
// Each task has a Pass method and its own Worker, so that a slow task delays no other.
// Loops runs the tasks of a drive group. Compaction is in package compactor.
package maintenance

import (
	"context"
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/clock"
	"agentdrive/internal/kv"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
	"agentdrive/replication/members"
)

const (
	callTimeout   = 10 * time.Second
	statusTimeout = 2 * time.Second
	// scanPage is the number of block records that are read in one view.
	scanPage = 4096
)

// Group is this server's replica of a Raft group.
type Group interface {
	// IsLeading returns the term in which this server leads the group.
	IsLeading() (term uint64, ok bool)
	// View calls fn with the applied state and its index.
	View(fn func(v kv.View, index uint64) error) error
	// Submit commits op and waits until it is applied.
	Submit(ctx context.Context, op state.Internal) error
	// SubmitAll commits one or more commands in as few entries as possible. It reports only the outcome of the last.
	SubmitAll(ctx context.Context, ops []state.Internal) error
	// Confirm asks a majority whether this server still leads, in term unless that is 0.
	// It then waits until all committed entries are applied.
	Confirm(ctx context.Context, term uint64) error
	ClusterVersion() meta.ClusterVersion
}

// Cluster is the metadata server around the group.
type Cluster interface {
	// Map returns the cluster map, from the leader of group 0 if fresh.
	Map(ctx context.Context, fresh bool) (*meta.MapReply, error)
	// Directory identifies this server's data directory.
	Directory() meta.Directory
	// Directories identifies those of all metadata servers that answer.
	Directories(ctx context.Context) []meta.Directory
	// OldestHold returns when the oldest running backup or check began, or else now.
	OldestHold(now time.Time) time.Time
}

// Env is shared by the tasks of one group.
type Env struct {
	ID       uint32 // of the group
	Group    Group
	Cluster  Cluster
	Chunks   *members.Registry
	Epochs   *EpochTracker
	Tenants  Tenants
	Failures *Failures
	// Execute is Group.Submit for an operation whose result matters.
	Execute func(context.Context, state.Internal) (meta.Result, error)
	// ReplayLog applies records from the write log of a mount. errs.Invalid: they are refused for good.
	ReplayLog func(context.Context, meta.SessionID, *meta.Log) error
	// Stop ends the replica, and with it the server.
	Stop func(error)

	SessionEnds  *SessionEnds
	Publications *Publications
	// Learned is the last rollback since which the group knows which drives have left it. It is nil if none can.
	Learned *atomic.Pointer[state.SetRollback]

	ClusterID  [16]byte
	Key        *trust.Key
	SessionTTL time.Duration
	FreeGrace  time.Duration // from freeing a block to deleting it
	Clock      clock.Clock
	Log        *slog.Logger
}

// Read calls fn with the group's applied state.
func (e *Env) Read(fn func(kv.View) error) error {
	return e.Group.View(func(v kv.View, _ uint64) error { return fn(v) })
}

// readToDelete is Read for a decision to delete what has no record, which damage could hide.
func (e *Env) readToDelete(fn func(kv.View) error) error {
	return e.Read(func(v kv.View) error {
		if stored, ok := v.(interface{ Strict() kv.View }); ok {
			v = stored.Strict()
		}
		return fn(v)
	})
}

// walkBlocks calls fn with each page of the live blocks that follow after.
func (e *Env) walkBlocks(ctx context.Context, after chunk.BlockID, pageSize int, fn func([]tree.LiveBlock) error) error {
	return tree.WalkLiveBlocks(e.Read, after, pageSize, func(page []tree.LiveBlock) error {
		if err := fn(page); err != nil {
			return err
		}
		return ctx.Err()
	})
}

// EpochTracker records the oldest placement epoch of newly published blocks. A mount
// with an outdated map thereby makes the rebalancer count again.
type EpochTracker struct{ oldest atomic.Uint64 }

// Note records the epoch of one block.
func (t *EpochTracker) Note(epoch uint64) {
	if epoch < t.oldest.Load() {
		t.oldest.Store(epoch)
	}
}

// take returns the oldest epoch since the previous call.
func (t *EpochTracker) take() uint64 { return t.oldest.Swap(math.MaxUint64) }

package server

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"agentdrive/internal/clock"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
	"agentdrive/replication/store"
)

// replica reads this server's copy of one group.
type replica struct {
	id    uint32
	group *consensus.Group
	log   *slog.Logger
	clock clock.Clock

	upgraded atomic.Bool // the group is at meta.MaxClusterVersion
	confined atomic.Bool // see blocksConfined
}

// stateMachine is a group as the parts see it that only read its state and commit commands.
type stateMachine interface {
	isLeading() bool
	blocksConfined() bool
	view(func(kv.View) error) error
	viewAt(func(v kv.View, applied uint64) error) error
	confirmTerm(ctx context.Context, term uint64) error
	poll(ctx context.Context, look func() (done bool, err error)) error
	submit(context.Context, state.Internal) (meta.Result, error)
}

// viewer calls a function with the state of a group.
type viewer = func(func(kv.View) error) error

// read returns what get finds in a state.
func read[T any](view viewer, get func(kv.View) (T, error)) (value T, err error) {
	err = view(func(v kv.View) (err error) {
		value, err = get(v)
		return err
	})
	return value, err
}

// readBy is read for a function that takes a key.
func readBy[K, T any](view viewer, get func(kv.View, K) (T, error), key K) (T, error) {
	return read(view, func(v kv.View) (T, error) { return get(v, key) })
}

// view calls fn with the applied state, without confirming that this replica leads.
func (r *replica) view(fn func(kv.View) error) error {
	return r.viewAt(func(v kv.View, _ uint64) error { return fn(v) })
}

func (r *replica) viewAt(fn func(v kv.View, applied uint64) error) error {
	v, err := r.group.View()
	if err != nil {
		return err
	}
	defer v.Release()
	return fn(v, v.Applied().Index)
}

func (r *replica) isLeading() bool {
	_, leading := r.group.IsLeading()
	return leading
}

// watchLimit is how long a watch waits before it answers that nothing has changed.
// It bounds how long a watcher misses another leader's changes while this server is cut
// off and unaware that it was deposed.
const watchLimit = 5 * time.Second

// poll calls look after each entry, until it is done or watchLimit has passed. What is applied
// here was committed, whoever leads now; the confirmation makes sure that the first look misses
// nothing that was answered before the call.
func (r *replica) poll(ctx context.Context, look func() (done bool, err error)) error {
	index, _, err := r.group.Confirm(ctx)
	if err == nil {
		err = r.group.WaitApplied(ctx, index)
	}
	wait, cancel := context.WithTimeout(ctx, watchLimit)
	defer cancel()
	for err == nil {
		if done, err := look(); done || err != nil {
			return err
		}
		index++
		if err = r.group.WaitApplied(wait, index); errs.Is(err, errs.Timeout) && ctx.Err() == nil {
			return nil
		}
	}
	return err
}

// confirm is the read rule: leadership confirmed after the call, and all that
// was committed before it applied.
func (r *replica) confirm(ctx context.Context) error { return r.confirmTerm(ctx, 0) }

// confirmTerm is confirm, in one term unless it is 0.
func (r *replica) confirmTerm(ctx context.Context, want uint64) error {
	index, term, err := r.group.Confirm(ctx)
	if err == nil && want != 0 && term != want {
		err = errs.E("group.confirm", errs.NotLeader, fmt.Sprintf("asked in term %d, leading in term %d", want, term), nil)
	}
	if err != nil {
		return err
	}
	return r.group.WaitApplied(ctx, index)
}

func (r *replica) leadingError() error {
	id, addr := r.group.Leader()
	if id == 0 {
		return errs.E("group", errs.NotLeader, fmt.Sprintf("group %d has no leader", r.id), nil)
	}
	return errs.E("group", errs.NotLeader, fmt.Sprintf("group %d is led by server %d", r.id, id), nil).WithHint(addr)
}

// stopIfUnreadable stops the replica if a read met a damaged table, or a record that does not decode.
func (r *replica) stopIfUnreadable(err error) {
	if errs.HintOf(err) == store.HintDamaged {
		r.group.Fail(err)
	} else if err := state.Unreadable(err); err != nil {
		r.group.Fail(err)
	}
}

// clusterVersion returns the version that this replica has applied. If the state
// cannot be read it returns the oldest, which is always safe to use.
func (r *replica) clusterVersion() meta.ClusterVersion {
	if r.upgraded.Load() {
		return meta.MaxClusterVersion
	}
	version, err := read(r.view, state.ClusterVersion)
	if err != nil {
		return meta.ClusterV1
	}
	if version == meta.MaxClusterVersion {
		r.upgraded.Store(true)
	}
	return version
}

// blocksConfined is state.BlocksConfined, and false if the state cannot be read.
func (r *replica) blocksConfined() bool {
	if r.confined.Load() {
		return true
	}
	confined, _ := read(r.view, state.BlocksConfined) // false after an error
	if confined {
		r.confined.Store(true)
	}
	return confined
}

func (r *replica) isRestoring() bool { return errs.Is(r.view(state.CheckNotRestoring), errs.Busy) }

func (r *replica) hasDrives() (bool, error) {
	drives, err := read(r.view, state.GroupDrives)
	return len(drives) > 0, err
}

// members returns the latest configuration in the replica's log, ascending.
func (r *replica) members() (voters, learners []uint32) {
	for _, m := range r.group.Members() {
		if m.Voter {
			voters = append(voters, m.ID)
		} else {
			learners = append(learners, m.ID)
		}
	}
	slices.Sort(voters)
	slices.Sort(learners)
	return voters, learners
}

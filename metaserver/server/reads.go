package server

import (
	"cmp"
	"fmt"
	"math"
	"sync/atomic"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/drivehints"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// coreReader executes the reads that a group's core asks for. It is safe for concurrent use.
type coreReader struct {
	replica *replica
	guard   *guard
	sorted  sortedDirs
	orphans orphanFinder
	// free is how many bytes files may still take, by the newest measurement; 0: there was none yet.
	free    atomic.Uint64
	garbage recentGarbage
}

// view stops the replica if fn meets damage, or a record that does not decode.
func (r *coreReader) view(fn func(kv.View) error) error {
	err := r.replica.view(fn)
	r.replica.stopIfUnreadable(err)
	return err
}

func (r *coreReader) read(ef core.Read) meta.Outcome {
	var res meta.Result
	err := r.view(func(v kv.View) (err error) {
		if op, ok := ef.Op.(*meta.ListSorted); ok {
			res, err = r.sorted.list(r.replica.group, v, ef, op)
		} else if res, err = state.ReadIn(v, ef.Drive, ef.Subtree, ef.Op); err == nil {
			err = r.guard.proveBlocks(v, ef, res)
		}
		if st, ok := res.(*meta.StatFSResult); ok && err == nil {
			err = r.garbage.update(v)
			st.Garbage = r.garbage.bytes(r.replica.clock.Now())
		}
		return err
	})
	if err != nil {
		return meta.Failed(err)
	}
	if st, ok := res.(*meta.StatFSResult); ok {
		// A new leader must not turn away programs that check the free space before they begin.
		st.FreeBytes = cmp.Or(r.free.Load(), meta.MaxSize)
		if r.replica.group.OutOfSpace() {
			st.FreeBytes = 1 // 0 means unknown
		}
	}
	return meta.Outcome{Result: res}
}

func (r *coreReader) touched(ef core.ReadTouched) core.Event {
	ev := core.Touched{Token: ef.Token}
	ev.Err = r.view(func(v kv.View) (err error) {
		ev.Set, err = ef.Touches(v)
		return err
	})
	return ev
}

func (r *coreReader) session(ef core.ReadSession) core.Event {
	ev := core.SessionRead{Token: ef.Token}
	ev.Err = r.view(func(v kv.View) (err error) {
		if err := state.CheckResident(v, ef.Drive); err != nil {
			return err
		}
		if _, ev.Result, err = state.ResumeInfo(v, ef.Session, ef.Epoch, ef.Nonce); err == nil {
			ev.Replies, err = state.Replies(v, ef.Session)
		}
		if err == nil {
			ev.Groups, err = state.Groups(v, ef.Session)
		}
		return err
	})
	return ev
}

func (r *coreReader) prove(ef core.Prove) core.Event {
	ev := core.Proven{Token: ef.Token}
	ev.Err = r.view(func(v kv.View) (err error) {
		ev.Places, err = state.Locate(v, ef.Drive, ef.Subtree, ef.Inos)
		return err
	})
	return ev
}

func (r *coreReader) findEnclosing(ef core.FindEnclosing) core.Event {
	ev := core.EnclosingFound{Token: ef.Token, Drive: ef.Drive}
	ev.Err = r.view(func(v kv.View) (err error) {
		ev.Roots, err = state.Enclosing(v, ef.Drive, ef.Roots, ef.Inos)
		return err
	})
	return ev
}

func (r *coreReader) resolveNames(ef core.ResolveNames) core.Event {
	ev := core.NamesResolved{Token: ef.Token}
	ev.Err = r.view(func(v kv.View) (err error) {
		ev.Inos, err = state.ResolveNames(v, ef.Drive, ef.Names)
		return err
	})
	return ev
}

func (r *coreReader) findOrphans() core.Event {
	list, err := r.orphans.unresolved()
	if err != nil {
		r.replica.log.Error("cannot list orphans", "group", r.replica.id, "err", err)
	}
	return core.OrphansFound{Orphans: list}
}

// becameLeader reads the state that a new leader's core starts from.
func (r *coreReader) becameLeader(term uint64) (core.BecameLeader, error) {
	r.orphans.machine.OrphanNotes().Note(drivehints.AnyLayer, 0) // it has not applied what came in a snapshot, or before a restart
	ev := core.BecameLeader{Term: term}
	copy(ev.ProofKey[:], r.guard.key.LastingCode("lease proofs", fmt.Append(nil, r.guard.id)))
	err := r.view(func(v kv.View) (err error) {
		if ev.Sessions, err = state.Sessions(v); err == nil {
			ev.Orphans, err = listOrphans(v, func(d *state.DriveState) ([]tree.Orphan, error) { return orphansOf(v, d.Space(), true, math.MaxInt) })
		}
		if err == nil {
			ev.Merges, err = state.Merges(v)
		}
		return err
	})
	return ev, err
}

package state

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// keptRuns bounds Lineage.Runs. A position before the first of them is accepted
// unchecked.
const keptRuns = 256

// Lineage is a drive group's term history. It tells the group's log from other logs that began with a copy of it.
// Raft's terms do not, because each log counts them on from the copy.
type Lineage struct {
	Rollback SetRollback
	Runs     []Run // oldest first
}

// Wire codes the fields in order.
func (x *Lineage) Wire(c *wire.Coder) {
	x.Rollback.Wire(c)
	wire.List(c, &x.Runs, func(c *wire.Coder, r *Run) {
		r.StartRun.Wire(c)
		c.U64(&r.Index)
	})
}

// Run is the part of the log from Index up to the next run.
type Run struct {
	StartRun
	Index uint64
}

// StartRun names the entries from here on by a random ID. Only the first in a leader
// term has an effect.
type StartRun struct{ ID, Term uint64 }

// Wire codes the fields in order.
func (x *StartRun) Wire(c *wire.Coder) {
	c.U64(&x.ID)
	c.U64(&x.Term)
}

// SetRollback records whether the group has lost part of its log.
type SetRollback struct {
	Epoch uint64 // of the group's chunk.Position; see acceptedBits
	// Witnessed is a position that a chunk server has seen and the group has not.
	// Unless it is zero, the group deletes nothing.
	Witnessed chunk.Position
}

// Wire codes the fields in order.
func (x *SetRollback) Wire(c *wire.Coder) {
	c.U64(&x.Epoch)
	x.Witnessed.Wire(c)
}

// Pending reports whether a rollback has been found and not accepted.
func (x SetRollback) Pending() bool { return x.Witnessed != chunk.Position{} }

func keyTermHistory() []byte { return append(prefix(spaceCounter), "lineage"...) }

// ReadLineage reads the group's term history.
func ReadLineage(v kv.View) (l Lineage, err error) {
	_, err = load(v, keyTermHistory(), &l)
	return l, err
}

// Rollback reads the group's last SetRollback.
func Rollback(v kv.View) (SetRollback, error) {
	l, err := ReadLineage(v)
	return l.Rollback, err
}

// RunAt returns the run that holds an index, which is zero before the first.
func (x *Lineage) RunAt(index uint64) (run Run) {
	for _, r := range x.Runs {
		if r.Index <= index {
			run = r
		}
	}
	return run
}

// Position returns the position of an index.
func (x *Lineage) Position(index uint64) chunk.Position {
	return chunk.Position{Epoch: x.Rollback.Epoch, Index: index, Run: x.RunAt(index).ID}
}

// Includes reports whether p is in the term history up to an index, or in a term history whose loss
// has been accepted.
func (x *Lineage) Includes(p chunk.Position, index uint64) bool {
	if own := accepted(x.Rollback.Epoch); accepted(p.Epoch) != own {
		return accepted(p.Epoch) < own
	}
	return x.Contains(p, index)
}

// Contains reports whether p is in the term history up to an index, whatever its epoch.
func (x *Lineage) Contains(p chunk.Position, index uint64) bool {
	run := x.RunAt(p.Index)
	return p.Index <= index && (run == Run{} || run.ID == p.Run)
}

func (x *StartRun) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	l, err := ReadLineage(tx)
	if err == nil && x.Term > l.RunAt(st.Index).Term {
		l.Runs = append(l.Runs[max(0, len(l.Runs)+1-keptRuns):], Run{*x, st.Index})
		store(tx, keyTermHistory(), &l)
	}
	return nil, err
}

// apply ignores a finding that was made before the last rollback was accepted.
func (x *SetRollback) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	l, err := ReadLineage(tx)
	if err == nil && x.Epoch >= l.Rollback.Epoch {
		l.Rollback = *x
		store(tx, keyTermHistory(), &l)
	}
	return nil, err
}

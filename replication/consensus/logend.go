package consensus

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"agentdrive/internal/kv"
	"agentdrive/replication/store"
)

// Applied returns the last entry that the state contains.
func (g *Group) Applied() store.Applied { return g.state.Applied() }

// TermAt returns the term of an entry, or 0 if the log cannot tell.
func (g *Group) TermAt(index uint64) uint64 {
	var e raft.Log
	if index == 0 || g.log.GetLog(index, &e) != nil {
		return 0
	}
	return e.Term
}

// LogEnd returns the last entry of the log, committed or not, and when its leader appended
// it. The time is zero if only a snapshot has the entry.
func (g *Group) LogEnd() (term, index uint64, appended time.Time, err error) {
	if m := g.snaps.latest(); m != nil {
		term, index = m.Term, m.Index
	}
	_, last, err := g.logRange()
	if err != nil || last == 0 || last < index {
		return term, index, appended, err
	}
	err = g.eachEntry(last-1, func(e *raft.Log) error {
		term, index, appended = e.Term, e.Index, e.AppendedAt
		return nil
	})
	return term, index, appended, err
}

// Preview shows the state that the whole log leads to, without storing it. A replica
// without a leader applies nothing, so its own state can be far behind after a restart.
func (g *Group) Preview(read func(kv.View) error) error {
	v, err := g.state.View()
	if err != nil {
		return err
	}
	defer v.Release()
	tx := kv.NewOverlay(v)
	err = g.eachEntry(v.Applied().Index, func(e *raft.Log) (err error) {
		if e.Type == raft.LogCommand {
			_, err = g.fsm.command(tx, e)
		}
		return err
	})
	if err != nil {
		return err
	}
	return read(tx)
}

// eachEntry visits the log after an index.
func (g *Group) eachEntry(after uint64, visit func(*raft.Log) error) error {
	_, last, err := g.logRange()
	for i := after + 1; i <= last && err == nil; i++ {
		var e raft.Log
		if err := g.log.GetLog(i, &e); err != nil {
			return logError(fmt.Sprintf("entry %d of", i), "the log", g.log.vfs, err)
		}
		err = visit(&e)
	}
	return err
}

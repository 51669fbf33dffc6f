package maintenance

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Metadata that was put back from an older copy does not know the blocks written since,
// and would delete them. So each leader announces its position to the chunk servers,
// which remember the furthest. A leader whose term history lacks that position commits the fact, and the
// group deletes nothing until an operator accepts the loss. A leader that finds the position
// of a later group incarnation stops, because the group has been recovered without it.

// witnessTimeout bounds how long chunk servers that hang delay a new leader.
const witnessTimeout = 300 * time.Millisecond

// MayServe compares a new leader's term history with that of most chunk servers, before it serves a
// client. What it misses, because they do not answer, is found by the next announcement.
// A drive group then starts its run, so that what clients see cannot pass for part of an earlier one.
func MayServe(ctx context.Context, env *Env) bool {
	if !agreesWithWitnesses(ctx, NewWorker(env)) {
		return false
	}
	if env.ID != 0 {
		_ = env.startRun(ctx) // the next announcement tries again
	}
	return true
}

func agreesWithWitnesses(ctx context.Context, m *Worker) bool {
	term, _ := m.Group.IsLeading()
	if m.RefreshMap(ctx, false) != nil {
		return true
	}
	asking, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	answers := make(chan *chunk.Position, len(m.Map.ChunkServers))
	for _, s := range m.Map.ChunkServers {
		go func() {
			var at *chunk.Position
			_ = m.call(asking, s.ID, witnessTimeout, func(ctx context.Context, c *chunkclient.Client) error {
				report, err := c.Report(ctx, m.Grant(chunk.RightRead), chunk.Position{}, nil)
				if err == nil {
					at = &report.Position
				}
				return err
			})
			answers <- at
		}()
	}
	for waiting, needed := cap(answers), cap(answers)/2+1; waiting > 0 && needed > 0; waiting-- {
		if at := <-answers; at != nil {
			needed--
			if errs.Is(m.checkWitness(ctx, term, *at), errs.Mismatch) {
				return false
			}
		}
	}
	return true
}

// Announce tells the chunk servers the position of group 0, until ctx ends. The Auditor does
// that for a drive group.
func Announce(ctx context.Context, env *Env) {
	m := NewWorker(env)
	m.runWhileLeading(ctx, "announcing the position", nil, func(ctx context.Context) error {
		if err := m.BeginPass(ctx, false); err != nil || m.Group.ClusterVersion() < meta.GateRootPosition {
			return err
		}
		var failed []error
		for _, s := range m.Map.ChunkServers {
			err := m.Ask(ctx, s.ID, func(ctx context.Context, c *chunkclient.Client) error {
				_, err := m.announce(ctx, s.ID, c, nil)
				return err
			})
			failed = append(failed, err)
		}
		return errors.Join(failed...)
	})
}

// termHistory returns the group's term history and the index up to which it is applied.
func (e *Env) termHistory() (l state.Lineage, applied uint64, err error) {
	err = e.Group.View(func(v kv.View, index uint64) (err error) {
		applied = index
		l, err = state.ReadLineage(v)
		return err
	})
	return l, applied, err
}

// startRun commits the run of this leader term, unless that has been done.
func (e *Env) startRun(ctx context.Context) error {
	term, _ := e.Group.IsLeading()
	l, applied, err := e.termHistory()
	if err == nil && l.RunAt(applied).Term < term && e.Group.ClusterVersion() >= meta.GateRollbackCheck {
		err = e.Group.Submit(ctx, &state.StartRun{ID: rand.Uint64(), Term: term})
	}
	return err
}

// announce compares the group's position with that of a chunk server, and returns the
// server's report. It is empty if the server is too old to make one.
func (m *Worker) announce(ctx context.Context, id chunk.ServerID, c *chunkclient.Client, noted []chunk.BlockID) (chunk.Report, error) {
	term, _ := m.Group.IsLeading()
	if err := m.startRun(ctx); err != nil {
		return chunk.Report{}, err
	}
	l, applied, err := m.termHistory()
	if err != nil {
		return chunk.Report{}, err
	}
	var at chunk.Position // at first it only asks, so that no evidence is overwritten
	// An earlier group incarnation must learn of this one even if it has more changes.
	if m.announced[id] == term && (!l.Rollback.Pending() || l.Rollback.Supersedes(l.Rollback.Witnessed)) && len(l.Runs) > 0 {
		at = l.Position(applied)
	}
	report, err := c.Report(ctx, m.Grant(chunk.RightRead), at, noted)
	if errs.Is(err, errs.Unsupported) {
		err = nil
	}
	if err == nil {
		err = m.checkWitness(ctx, term, report.Position)
	}
	// Without the cluster incarnation, the server does not tell its position.
	if err == nil && !m.Map.Formation.IsZero() {
		m.announced[id] = term
	}
	return report, err
}

// checkWitness commits a rollback, or stops a superseded group with errs.Mismatch, unless this
// leader is merely deposed. A current leader has applied everything that was committed before
// witnessed was read.
func (m *Worker) checkWitness(ctx context.Context, term uint64, witnessed chunk.Position) error {
	var l state.Lineage
	var applied uint64
	known, err := Recheck(ctx, m.Group.Confirm, term, func() (_ bool, err error) {
		l, applied, err = m.termHistory()
		return !l.Rollback.SupersededBy(witnessed) && (l.Rollback.Pending() || l.Includes(witnessed, applied)), err
	})
	if err != nil || known {
		return err
	} else if !l.Rollback.SupersededBy(witnessed) {
		return m.commitRollback(ctx, l.Position(applied), witnessed)
	}
	err = errs.E("", errs.Mismatch, fmt.Sprintf("group %d was recovered without this server, so its replica is outdated", m.ID), nil).
		WithHint("start the server on an empty directory; to continue from this one instead, stop the others and run `agentdrive cluster recover DIR`")
	m.Stop(err)
	return err
}

func (m *Worker) commitRollback(ctx context.Context, at, witnessed chunk.Position) error {
	version := m.Group.ClusterVersion()
	if version < meta.GateRollbackCheck {
		return errRolledBack(m.ID)
	}
	m.Log.Error("the metadata is older than the data on the chunk servers; deletion is suspended",
		"group", m.ID, "position", at, "witnessed", witnessed, "hint", "see `agentdrive status`")
	if version >= meta.GateIncarnations {
		if err := m.Group.Submit(ctx, &state.Recovered{}); err != nil {
			return err
		}
	}
	return m.Group.Submit(ctx, &state.SetRollback{Epoch: at.Epoch, Witnessed: witnessed})
}

// errRolledBack is errs.Unavailable, because deletions wait as for a server that is down.
func errRolledBack(group uint32) error {
	return errs.E("", errs.Unavailable, fmt.Sprintf("group %d deletes nothing, because its metadata is outdated", group), nil).
		WithHint("see `agentdrive status`")
}

// askToDelete is ask for the calls that delete something.
func (m *Worker) askToDelete(ctx context.Context, id chunk.ServerID, fn func(context.Context, *chunkclient.Client) error) error {
	return m.Ask(ctx, id, func(ctx context.Context, c *chunkclient.Client) error {
		if err := m.mayDelete(ctx, id, c); err != nil {
			return err
		}
		return fn(ctx, c)
	})
}

// mayDelete fails unless the chunk server has confirmed in this term that the group's
// metadata is not outdated.
func (m *Worker) mayDelete(ctx context.Context, id chunk.ServerID, c *chunkclient.Client) error {
	if term, _ := m.Group.IsLeading(); term == 0 || m.announced[id] != term {
		if _, err := m.announce(ctx, id, c, nil); err != nil {
			return err
		}
	}
	l, _, err := m.termHistory()
	if err != nil {
		return err
	} else if l.Rollback.Pending() {
		return errRolledBack(m.ID)
	}
	return m.CheckLearned(l.Rollback)
}

// HasLearned reports whether the group knows which drives have left it, although it went back as r says.
func (e *Env) HasLearned(r state.SetRollback) bool {
	if e.Learned == nil || r == (state.SetRollback{}) || e.Group.ClusterVersion() < meta.GateDriveMoves {
		return true
	}
	learned := e.Learned.Load()
	return learned != nil && *learned == r
}

// CheckLearned returns errs.Unavailable while a group that has gone back may take the blocks of a
// drive that has moved for its own. Accepting the rollback has not given those up.
func (e *Env) CheckLearned(r state.SetRollback) error {
	if r.Pending() || e.HasLearned(r) {
		return nil
	}
	return errs.E("", errs.Unavailable, fmt.Sprintf("group %d deletes nothing until all groups have said which drives they got from it", e.ID), nil).
		WithHint("see `agentdrive status`")
}

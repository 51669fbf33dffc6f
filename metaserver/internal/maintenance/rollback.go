package maintenance

import (
	"context"
	"fmt"
	"math/rand/v2"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunkclient"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Metadata that was put back from an older copy does not know the blocks written since,
// and would delete them. So each leader announces its position to the chunk servers,
// which remember the furthest. A leader whose history lacks it commits that fact, and the
// group deletes nothing until an operator accepts the loss.

// lineage returns the group's lineage and the index up to which it is applied.
func (e *Env) lineage() (l state.Lineage, applied uint64, err error) {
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
	l, applied, err := e.lineage()
	if err == nil && l.RunAt(applied).Term < term && e.Group.ClusterVersion() >= meta.ClusterV3 {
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
	l, applied, err := m.lineage()
	if err != nil {
		return chunk.Report{}, err
	}
	var at chunk.Position // at first it only asks, so that no evidence is overwritten
	if m.announced[id] == term && !l.Rollback.Pending() && len(l.Runs) > 0 {
		at = l.Position(applied)
	}
	report, err := c.Report(ctx, m.Grant(chunk.RightRead), at, noted)
	if errs.Is(err, errs.Unsupported) {
		err = nil
	}
	if err == nil && !l.Rollback.Pending() && !l.Includes(report.Position, applied) {
		err = m.checkRollback(ctx, term, report.Position)
	}
	// Without the formation, the server does not tell its position.
	if err == nil && !m.Map.Formation.IsZero() {
		m.announced[id] = term
	}
	return report, err
}

// checkRollback commits a rollback, unless this leader is merely deposed. A current
// leader has applied everything that was committed before witnessed was read.
func (m *Worker) checkRollback(ctx context.Context, term uint64, witnessed chunk.Position) error {
	if err := m.Group.Confirm(ctx, term); err != nil {
		return err
	}
	l, applied, err := m.lineage()
	if err != nil || l.Includes(witnessed, applied) {
		return err
	}
	if m.Group.ClusterVersion() < meta.ClusterV3 {
		return errRolledBack(m.ID)
	}
	m.Log.Error("the metadata is older than the data on the chunk servers; deletion is suspended",
		"group", m.ID, "position", l.Position(applied), "witnessed", witnessed, "hint", "see `agentdrive status`")
	return m.Group.Submit(ctx, &state.SetRollback{Epoch: l.Rollback.Epoch, Witnessed: witnessed})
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
	l, _, err := m.lineage()
	if err == nil && l.Rollback.Pending() {
		return errRolledBack(m.ID)
	}
	return err
}

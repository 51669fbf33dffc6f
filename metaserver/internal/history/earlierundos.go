package history

import (
	"cmp"
	"math"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// The log has an undo of A's changes as made via "undo/A", and an undo of that undo via "undo/undo/A".
// Both matter to a later undo of A, so that no change is taken back twice.

// SubtractUndos changes the steps of a selection, so that they take back only what is not undone yet.
func (t *Timeline) SubtractUndos(v kv.View, s meta.Selection, r *tree.Revert) error {
	q, err := t.newQuery(v, s)
	if err != nil {
		return err
	}
	all, undosErr := q.laterSteps("undo/")
	redos, err := q.laterSteps("undo/undo/")
	if err := cmp.Or(undosErr, err); err != nil {
		return err
	}
	var undos []tree.RevertStep
	for _, step := range all {
		u, oldest, newest, err := q.undoneAt(step)
		if err != nil {
			return err
		}
		step.UndoesAll, step.UndoesPart = u.covers(&q), u.isPartOf(&q)
		if oldest != nil {
			if q.isTooNew(oldest) || q.isTooOld(newest) {
				continue
			}
			step.UndoesPart = q.isInBounds(oldest) && q.isInBounds(newest) && within(u.path, q.path)
			if u.whole && within(q.path, u.path) {
				q.undone = append(q.undone, entrySpan{oldest: cursorAt(oldest), newest: cursorAt(newest)})
			}
		}
		undos = append(undos, step)
	}
	if len(undos) == 0 || len(q.undone) < len(undos) || len(redos) > 0 {
		r.AddUndos(undos, redos)
		return nil
	}
	// Each undo has cancelled a known range of records, so neither needs to be replayed.
	rest, err := q.steps(false)
	if err == nil {
		r.Steps = rest.Steps
	}
	return err
}

func (q *query) isUndone(r *record) bool {
	at := cursorAt(r)
	return slices.ContainsFunc(q.undone, func(s entrySpan) bool { return at.compare(s.oldest) <= 0 && at.compare(s.newest) >= 0 })
}

// laterSteps returns the undos with a prefix before the query's author, except those that a redo has taken back.
func (q *query) laterSteps(prefix string) ([]tree.RevertStep, error) {
	later := *q
	later.by, later.until, later.newest = prefix+q.by, math.MaxInt64, nil // an undo comes after the changes that it selects
	undos, err := later.steps(false)
	if err != nil {
		return nil, err
	}
	return q.withoutRedone(q.v, undos.Steps)
}

// undoneAt returns the selection of an undo, with its oldest and newest record. oldest is nil if it is unknown or has expired.
func (q *query) undoneAt(undo tree.RevertStep) (_ Undone, oldest, newest *record, _ error) {
	n, searchErr := q.search(q.v, func(cp checkpoint) bool { return cp.Pin >= undo.Before.Pin })
	cp, checkpointErr := q.checkpoint(q.v, n)
	oldest, oldestErr := q.recordAt(q.v, cp.Undone.oldest)
	newest, err := q.recordAt(q.v, cp.Undone.newest)
	return cp.Undone, oldest, newest, cmp.Or(searchErr, checkpointErr, oldestErr, err)
}

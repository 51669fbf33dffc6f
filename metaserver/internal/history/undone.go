package history

import (
	"cmp"

	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Undone is the selection that an undo has taken back. It is stored with the moment before that undo,
// so that a later undo of the same author takes nothing back twice (see tree.Revert.AddUndos).
// It is zero for a merge or a rollback. For a restore or a redo it has only isUndo, by which a redo finds them.
type Undone struct {
	isUndo   bool
	complete bool // the undo has taken back all changes of its author and path from since on
	since    int64
	path     string
}

// UndoneBy returns the Undone for a call and its result. call is nil for a merge or a rollback.
func UndoneBy(call *meta.RevertCall, result *meta.MergeReply) Undone {
	if call == nil || call.By == "" {
		return Undone{isUndo: call != nil}
	}
	complete := result.ConflictCount == 0 || call.Prefer == meta.MergeTheirs && len(call.Ours) == 0
	narrowed := call.Selection.NeedsV5() || len(call.Exclude) > 0 || call.Gitignore || call.StrategyOption == meta.MergeOurs
	return Undone{true, complete && !narrowed, call.Since, clean(cmp.Or(call.Path, call.Root))}
}

// Wire codes the fields in order.
func (u *Undone) Wire(c *wire.Coder) {
	c.Bool(&u.isUndo)
	if u.isUndo {
		c.Bool(&u.complete)
		c.I64(&u.since)
		c.String(&u.path)
	}
}

// covers reports whether the undo has taken back all earlier changes that q selects.
// For example, an undo of /src covers a later query for /src/lib.
func (u Undone) covers(q *query) bool {
	return u.complete && u.since <= q.since && within(q.path, u.path)
}

// isPartOf reports whether the undo has taken back only changes that q selects.
// For example, an undo of /src/lib is part of a later query for /src.
func (u Undone) isPartOf(q *query) bool {
	return u.isUndo && q.oldest == nil && q.since <= u.since && within(u.path, q.path)
}

// noteUndone stores u with the moment before the merge that has begun. It acts only before the merge's first record.
func (r *Recorder) noteUndone(u Undone) error {
	if !u.isUndo || r.Records > 0 {
		return nil
	}
	m, err := r.moment(r.tx, r.Last)
	if err == nil {
		m.Undone = u
		store(r.tx, r.momentKey(r.Last), &m)
	}
	return err
}

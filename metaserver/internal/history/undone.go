package history

import (
	"cmp"
	"math"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Undone is the selection that an undo has taken back. It is stored with the checkpoint before that undo,
// so that a later undo of the same author takes nothing back twice (see tree.Revert.AddUndos).
// It is zero for a merge or a rollback. For a restore or a redo it has only isUndo, by which a redo finds them.
type Undone struct {
	isUndo   bool
	complete bool // the undo has taken back all changes of its author and path from since on
	since    int64
	path     string
	// The positions of the oldest and the newest record that the undo has selected. They are 0 before meta.ClusterV6.
	oldest, newest uint64
	whole          bool // it has taken back all that it has selected; stored only with those positions
}

// UndoneBy returns the Undone for a call and its result. call is nil for a merge or a rollback.
func UndoneBy(call *meta.RevertCall, result *meta.MergeReply) Undone {
	if call == nil || call.By == "" {
		return Undone{isUndo: call != nil}
	}
	complete := result.ConflictCount == 0 || call.Prefer == meta.MergeTheirs && len(call.Ours) == 0
	narrowed := len(call.Exclude) > 0 || call.Gitignore || call.StrategyOption == meta.MergeOurs
	whole := complete && !narrowed
	return Undone{isUndo: true, whole: whole, complete: whole && !call.Selection.NeedsV5(), since: call.Since, path: clean(cmp.Or(call.Path, call.Root))}
}

// SetRange notes which records an undo selects. It needs meta.ClusterV6.
func (u *Undone) SetRange(v kv.View, t *Timeline, s meta.Selection) error {
	q, err := t.newQuery(v, s)
	if err != nil {
		return err
	}
	return q.each(t.Last, func(_ uint64, records []*record) bool {
		slices.SortFunc(records, newestFirst)
		for _, r := range records {
			if q.isInBounds(r) {
				u.oldest, u.newest = r.position, cmp.Or(u.newest, r.position)
			}
		}
		return true
	})
}

// The first byte of an encoded Undone.
const (
	noUndo uint8 = iota
	undoWithoutRange
	undoWithRange
)

func (u *Undone) form() uint8 {
	switch {
	case u.oldest != 0:
		return undoWithRange
	case u.isUndo:
		return undoWithoutRange
	}
	return noUndo
}

// Wire codes the fields in order.
func (u *Undone) Wire(c *wire.Coder) {
	form := u.form()
	c.U8(&form)
	if c.Decoding() {
		u.isUndo = form != noUndo
	}
	if form != noUndo {
		c.Bool(&u.complete)
		c.I64(&u.since)
		c.String(&u.path)
	}
	if form == undoWithRange {
		c.U64(&u.oldest)
		c.U64(&u.newest)
		c.Bool(&u.whole)
	}
	if form != u.form() {
		c.Fail("an undo has the form %d", form)
	}
}

// covers reports whether the undo has taken back all earlier changes that q selects.
// For example, an undo of /src covers a later query for /src/lib.
func (u Undone) covers(q *query) bool {
	return u.complete && u.since <= q.since && within(q.path, u.path)
}

// isPartOf reports whether the undo has taken back only changes that q selects, as far as that shows without its range.
// For example, an undo of /src/lib is part of a later query for /src.
func (u Undone) isPartOf(q *query) bool {
	return u.isUndo && q.oldest == nil && q.newest == nil && q.until == math.MaxInt64 && q.since <= u.since && within(u.path, q.path)
}

// noteUndone stores u with the checkpoint before the merge that has begun. It acts only before the merge's first record.
func (r *Recorder) noteUndone(u Undone) error {
	if !u.isUndo || r.Records > 0 {
		return nil
	}
	cp, err := r.checkpoint(r.tx, r.Last)
	if err == nil {
		cp.Undone = u
		store(r.tx, r.checkpointKey(r.Last), &cp)
	}
	return err
}

package timeline

import (
	"cmp"

	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// Undone is the selection of an undo. It is zero for any other patch.
type Undone struct {
	isUndo   bool
	complete bool // it has left no path as it was because of a conflict
	since    int64
	path     string
}

// UndoneBy describes a call, which may be nil, with its result.
func UndoneBy(call *meta.RevertCall, result *meta.MergeReply) Undone {
	if call == nil || call.By == "" {
		return Undone{}
	}
	complete := result.ConflictCount == 0 || call.Prefer == meta.MergeTheirs && len(call.Ours) == 0
	return Undone{true, complete, call.Since, clean(cmp.Or(call.Path, call.Root))}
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

// covers reports whether the undo has taken back all that q selects before it.
func (u Undone) covers(q *query) bool {
	return u.complete && u.since <= q.since && within(q.path, u.path)
}

// isPartOf reports whether the undo has taken back only what q selects.
func (u Undone) isPartOf(q *query) bool {
	return u.isUndo && q.since <= u.since && within(u.path, q.path)
}

// noteUndone stores u with the moment before the patch that has begun.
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

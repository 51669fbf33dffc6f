package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Undos and restores form a stack, as in an editor, and a redo takes back the one on top. The stack is not
// stored, but follows from the log. For example, after undo 1, undo 2, a redo and undo 3, it has 1 and 3.

// standing is an undo or a restore that no redo has taken back.
type standing struct {
	*record            // its first
	before  layers.Pin // of the checkpoint before it
}

// standingSince returns the part of the stack that was made from an interval on, oldest first.
func (t *Timeline) standingSince(v kv.View, interval uint64) (stack []standing, _ error) {
	restores, err := t.restoresSince(v, interval)
	if err != nil {
		return nil, err
	}
	var reversals []checkpoint
	err = layers.Each(v, t.checkpointKey(interval), t.checkpointKey(t.Last+1), func(_, val []byte) error {
		var cp checkpoint
		err := wire.Unmarshal(val, recordVersion, &cp)
		if (cp.Undone.isUndo || restores[cp.Start]) && !cp.Continues {
			reversals = append(reversals, checkpoint{Pin: cp.Pin, Start: cp.Start})
		}
		return err
	})
	for i := 0; i < len(reversals) && err == nil; i++ {
		var r *record
		if r, err = t.recordAt(v, reversals[i].Start); r != nil && r.Via != meta.ViaRedo {
			stack = append(stack, standing{r, reversals[i].Pin})
		} else if r != nil && len(stack) > 0 {
			stack = stack[:len(stack)-1]
		}
	}
	return stack, err
}

// restoresSince returns the first position of each interval with a restore, from an interval on.
// Leaders before meta.ClusterV5 did not mark the checkpoint before a restore, so only the log shows those restores.
func (t *Timeline) restoresSince(v kv.View, interval uint64) (map[uint64]bool, error) {
	starts := map[uint64]bool{}
	q := query{Timeline: t, v: v, by: meta.ViaRestore, oldest: &cursor{interval: interval}}
	return starts, q.each(t.Last, func(_ uint64, records []*record) bool {
		if len(records) > 0 && records[0].Via == meta.ViaRestore {
			first := slices.MinFunc(records, func(a, b *record) int { return cmp.Compare(a.position, b.position) })
			starts[first.position] = true
		}
		return true
	})
}

// changesOf returns the steps of the merge, undo or restore to which a record belongs.
func (t *Timeline) changesOf(v kv.View, r *record, root meta.RawPath) (Reversal, error) {
	return t.Steps(v, meta.Selection{By: r.Via, SinceID: r.id(), UntilID: r.id(), Root: root}, true)
}

// Redo returns the undo of the last undo or restore that no redo has taken back.
func (t *Timeline) Redo(v kv.View, root meta.RawPath) (Reversal, error) {
	for intervals := uint64(64); ; intervals *= 16 { // most redos follow their undo closely
		from := t.Last - min(intervals, t.Last-t.First)
		stack, err := t.standingSince(v, from)
		if err != nil {
			return Reversal{}, err
		} else if len(stack) > 0 {
			last := stack[len(stack)-1]
			r, err := t.changesOf(v, last.record, root)
			r.Moment, r.Redone = last.Time, last.Via
			return r, err
		} else if from == t.First {
			return Reversal{}, errs.E("", errs.NotExist, "nothing to redo: the history has no undo or restore that is still in effect", nil).
				WithHint("`agentdrive drive log` lists the changes")
		}
	}
}

// withoutRedone removes the undos that a redo has taken back from a list of steps.
func (t *Timeline) withoutRedone(v kv.View, undos []tree.RevertStep) ([]tree.RevertStep, error) {
	if len(undos) == 0 {
		return nil, nil
	}
	from, searchErr := t.search(v, func(cp checkpoint) bool { return cp.Pin >= undos[0].Before.Pin })
	stack, err := t.standingSince(v, from)
	return slices.DeleteFunc(undos, func(undo tree.RevertStep) bool {
		return !slices.ContainsFunc(stack, func(s standing) bool { return s.before == undo.Before.Pin })
	}), cmp.Or(searchErr, err)
}

// WarnOfUndoneMerge returns a warning if an undo or a restore has taken back changes of the last merge
// with the name via. As in git, the next merge does not bring these changes again, because its base has them.
// next has the target and the source of that next merge.
func (t *Timeline) WarnOfUndoneMerge(v kv.View, via string, next tree.Merge) (string, error) {
	merge, err := t.lastMerge(v, via)
	if merge == nil || err != nil {
		return "", err
	}
	stack, err := t.standingSince(v, merge.Interval)
	if err != nil {
		return "", err
	}
	s, err := t.undoOf(v, merge, stack, next)
	if s == nil || err != nil {
		return "", err
	}
	kind, _, _ := strings.Cut(s.Via, "/")
	return fmt.Sprintf("the %s of %s (entry %s of the log) took back changes of merged files, and merging again does not bring the same changes twice; "+
		"to get them back, redo, or undo that %[1]s", kind, formatTime(s.Time), s.id()), nil
}

// Undos is a drive's whole stack, which is read once for the merges of many forks.
type Undos struct {
	timeline *Timeline
	stack    []standing
}

// FindUndos returns an empty stack for a drive without a history.
func FindUndos(v kv.View, drive meta.DriveID) (*Undos, error) {
	t, err := Find(v, drive)
	u := &Undos{timeline: t}
	if err == nil && t.IsOn() {
		u.stack, err = t.standingSince(v, t.First)
	}
	return u, err
}

// TookBack reports whether WarnOfUndoneMerge would warn.
func (u *Undos) TookBack(v kv.View, via string, next tree.Merge) (bool, error) {
	if len(u.stack) == 0 {
		return false, nil
	}
	merge, err := u.timeline.lastMerge(v, via)
	if merge == nil || err != nil {
		return false, err
	}
	s, err := u.timeline.undoOf(v, merge, u.stack, next)
	return s != nil, err
}

// lastMerge returns a record of the last merge with the name via, or nil.
func (t *Timeline) lastMerge(v kv.View, via string) (merge *record, _ error) {
	q, _ := t.newQuery(v, meta.Selection{By: via})
	err := q.each(t.Last, func(_ uint64, records []*record) bool {
		if len(records) > 0 {
			merge = records[0]
		}
		return merge == nil
	})
	if merge == nil || merge.Via != via {
		return nil, err
	}
	return merge, err
}

// undoOf returns the last entry of the stack that has taken back changes of a merge, or nil.
func (t *Timeline) undoOf(v kv.View, merge *record, stack []standing, next tree.Merge) (_ *standing, err error) {
	for i := len(stack) - 1; i >= 0 && stack[i].Interval >= merge.Interval && err == nil; i-- {
		s := stack[i]
		by, isUndo := strings.CutPrefix(s.Via, "undo/")
		takenBack := slices.ContainsFunc(stack[i+1:], func(later standing) bool { return later.Via == "undo/"+s.Via })
		if takenBack || isUndo && !merge.isBy(by) {
			continue
		}
		if forgotten, err := isRolledBack(v, next, s.before); forgotten || err != nil {
			return nil, err
		}
		overlaps := by == merge.Via
		if !overlaps {
			overlaps, err = t.haveCommonPath(v, merge, s.record)
		}
		if overlaps {
			return &s, nil
		}
	}
	return nil, err
}

// isRolledBack reports whether the target has since returned to a state from before the last merge that it had at a pin.
// The next merge then has an earlier base, and does bring that merge's changes again.
func isRolledBack(v kv.View, next tree.Merge, pin layers.Pin) (bool, error) {
	source := &layers.Layer{ID: next.Theirs.Layer}
	then, thenErr := tree.Space{Layer: next.Ours.Layer, Pin: pin}.MergeBase(v, source)
	now, err := next.Ours.MergeBase(v, source)
	return now.Pin < then.Pin, cmp.Or(thenErr, err)
}

// haveCommonPath compares the merges to which two records belong. It reports false for merges that are too large for an undo.
func (t *Timeline) haveCommonPath(v kv.View, a, b *record) (bool, error) {
	first, firstErr := t.changesOf(v, a, "")
	second, err := t.changesOf(v, b, "")
	if err = cmp.Or(firstErr, err); errs.Is(err, errs.TooBig) || errs.Is(err, errs.NameTooLong) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	paths := first.Steps[0].Paths
	slices.Sort(paths)
	return slices.ContainsFunc(second.Steps[0].Paths, func(path string) bool {
		_, found := slices.BinarySearch(paths, path)
		return found
	}), nil
}

package tree

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/meta"
)

// Revert makes a Merge an undo of selected changes, or a restore of one path. Package history
// makes it from a drive's history, and package planner explains how it is carried out.
type Revert struct {
	Path  string       // the path by which the changes were selected, or that is restored; "" is the root
	Root  string       // the caller's subtree: nothing outside it may change
	Steps []RevertStep // the changes to undo, oldest first
	From  *Space       // for a restore, instead of Steps: the version from which Path is taken
	// IsRestore is set if Steps has all changes of Path after some point, so that the undo acts as a restore.
	IsRestore bool
}

// RevertStep is the changes at Paths from one version to another. Between the two versions, nobody
// else has changed those paths, and no directory above them was renamed, except as a part of the step.
type RevertStep struct {
	Before, After Space
	Paths         []string
	Written       []meta.Ino // see planner.Step
	IsMerge       bool
	// These two describe a step that is itself an earlier undo, relative to the present selection.
	// UndoesAll: the earlier undo has taken back all selected changes that precede it.
	// UndoesPart: it has taken back only selected changes, but perhaps not all of them.
	// If neither is set, it may also have taken back changes outside the selection.
	UndoesAll, UndoesPart bool

	earlierUndo bool // see planner.Step
}

// AddUndos takes the earlier undos of the same author's changes into account, so that no change is
// taken back twice. redos are the undos of these undos; an undo that precedes a redo is ignored.
//
// For example, Steps has the changes 1, 2 and 4 of an author, and 3 is an earlier undo:
//
//   - With UndoesAll, 1 and 2 are gone already, so only 4 remains.
//   - With UndoesPart, 3 becomes a selected change. It cancels what it has undone of 1 and 2, and the rest is undone now.
//   - Otherwise 3 must stay in effect, so the planner gives its result to both sides.
func (r *Revert) AddUndos(undos, redos []RevertStep) {
	for _, undo := range undos {
		i, selected := slices.BinarySearchFunc(r.Steps, undo, func(a, b RevertStep) int { return cmp.Compare(a.Before.Pin, b.Before.Pin) })
		switch {
		case i == 0 || selected || len(redos) > 0 && redos[len(redos)-1].Before.Pin >= undo.Before.Pin:
		case undo.UndoesAll:
			r.Steps = r.Steps[i:]
		default:
			undo.earlierUndo = !undo.UndoesPart
			r.Steps = slices.Insert(r.Steps, i, undo)
		}
	}
}

// undo converts r for the planner. It returns nil for nil.
func (r *Revert) undo() *planner.Undo {
	if r == nil {
		return nil
	}
	u := &planner.Undo{Path: r.Path, Root: r.Root, IsRestore: r.IsRestore}
	if r.From != nil {
		u.From = new(r.From.point())
	}
	for _, s := range r.Steps {
		u.Steps = append(u.Steps, planner.Step{
			Before: s.Before.point(), After: s.After.point(), Paths: s.Paths, Written: s.Written, IsMerge: s.IsMerge, EarlierUndo: s.earlierUndo,
		})
	}
	return u
}

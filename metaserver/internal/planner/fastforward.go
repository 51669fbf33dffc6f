package planner

import (
	"fmt"

	"agentdrive/internal/errs"
)

// A fast-forward is a rollback of the parent to its fork, with the filters of a merge. It compares the fork with
// the parent itself, so what an earlier one has left out is still a difference, and no mark needs to list it.

// asRollback returns the rollback that carries out a fast-forward, unless ours has changed since the base.
func (m Merge) asRollback(family Family) (Merge, error) {
	changed, err := Differs(family, m.Base, m.Ours)
	if changed && err == nil {
		err = errs.E("", errs.Exist, fmt.Sprintf("drive %q has changes that a fast-forward would overwrite", m.Options.Target), nil).
			WithHint("take those changes back, or use another fork")
	}
	m.Base, m.Rollback = Base{Point: m.Ours}, true
	return m, err
}

// carryAlong keeps our file at a name that is left out of a directory which theirs has renamed, and reports
// whether the name is in such a directory. A rollback moves no directory: it builds the new one from theirs.
func (f *mergeFilter) carryAlong(path string, dir, child *pathDiff) bool {
	in := f.in
	if !in.options.FastForward || child.old == nil || f.ours.resolve(path) != nil {
		return false
	}
	in.theirs.overlay.set(dir.new.Ino, child.name, in.theirs.adopt(in.ours, child.old))
	return true
}

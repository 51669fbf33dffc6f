package tree

import (
	"maps"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/planner"
)

// LastPlan carries a plan from one view of the store to a later one. The leader plans a merge while
// the target is open, and needs the plan again after it has closed the target. If nothing that the plan
// has read was written in between, the decisions still hold, and only the patch is made from the later view.
// The zero value has no plan.
type LastPlan struct {
	plan      *MergePlan
	base      planner.Base
	confirmed bool
	written   []string
}

// PlannedKeys returns the prefixes of the drive's keys on which the decisions of a merge depend. Extents are
// not among them: a write also changes the inode, and data that merely moves keeps its bytes.
func (s Space) PlannedKeys() (prefixes [][]byte) {
	for _, prefix := range []byte{prefixInode, prefixEntry, prefixXattr, prefixParent} {
		prefixes = append(prefixes, key(prefix, uint64(s.Layer)))
	}
	return prefixes
}

// Confirm lets the next Merge.Plan use the plan if it still holds. written must have all PlannedKeys of
// the source and the target that were written between the two views.
func (l *LastPlan) Confirm(written []string) { l.confirmed, l.written = true, written }

func (l *LastPlan) keep(plan *MergePlan, base planner.Base) {
	if l != nil {
		*l, plan.family.reads.ended = LastPlan{plan: plan, base: base}, true
	}
}

// reuse returns the confirmed plan for the view v, or nil if m has other sides or the plan is outdated. It empties l, which may be nil.
func (l *LastPlan) reuse(v kv.View, m Merge, base planner.Base) *MergePlan {
	if l == nil {
		return nil
	}
	last := *l
	*l = LastPlan{}
	if !last.confirmed || last.plan == nil || !sameBase(last.base, base) || !m.continues(last.plan.merge) {
		return nil
	}
	family, plan := last.plan.family, last.plan.plan
	family.store = layers.NewReadAhead(v)
	for at, version := range family.opened {
		space := version.Space
		if m.Revert == nil && at == last.plan.merge.Theirs.point() {
			space.Pin = m.Theirs.Pin
		}
		*version = *family.open(space)
	}
	if !family.reads.holdAfter(last.written, family.version(m.Ours.point())) {
		return nil
	} else if len(last.written) > 0 {
		plan.ForgetTarget()
	}
	if plan.Mark != nil {
		plan.Mark.Point = m.Theirs.point()
	}
	return m.planned(family, plan)
}

// continues reports whether m has the sides of an earlier merge. A live source may have been pinned since.
func (m Merge) continues(earlier Merge) bool {
	if earlier.Theirs.Pin == 0 {
		earlier.Theirs.Pin = m.Theirs.Pin
	}
	return m.Ours.point() == earlier.Ours.point() && m.Theirs.point() == earlier.Theirs.point() && sameUndo(m.Revert.undo(), earlier.Revert.undo())
}

func sameBase(a, b planner.Base) bool {
	samePush := func(x, y planner.Push) bool { return x.Snapshot == y.Snapshot && maps.Equal(x.Paths, y.Paths) }
	return slices.EqualFunc(a.Pushes, b.Pushes, samePush) && a.SpentPushes == b.SpentPushes &&
		a.Point == b.Point && a.Crossed == b.Crossed && a.Origin == b.Origin && slices.Equal(a.LeftOut, b.LeftOut)
}

func sameUndo(a, b *planner.Undo) bool {
	if a == nil || b == nil {
		return a == b
	}
	sameStep := func(x, y planner.Step) bool {
		return x.Before == y.Before && x.After == y.After && x.EarlierUndo == y.EarlierUndo && slices.Equal(x.Paths, y.Paths)
	}
	return a.Path == b.Path && a.IsRestore == b.IsRestore && (a.From == b.From || a.From != nil && b.From != nil && *a.From == *b.From) && slices.EqualFunc(a.Steps, b.Steps, sameStep)
}

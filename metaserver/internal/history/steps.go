package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Steps returns the selected changes of an author, for an undo or a diff. Each interval with such
// changes becomes a step: the changed paths, and the moments before and after them.
//
// For example, A has written /a in interval 1, and /a and /b in interval 4, which is the newest. The
// steps are /a from moment 1 to moment 2, and /a and /b from moment 4 to the live drive.
func (t *Timeline) Steps(v kv.View, s meta.Selection) (*tree.Revert, error) {
	q, err := t.newQuery(v, s)
	if err != nil {
		return nil, err
	}
	if s.Since != 0 && s.Since <= t.Expired {
		why := cmp.Or(t.Warning(s.Since), "the history up to "+formatTime(t.Expired)+" has expired, with the versions from that time")
		return nil, errs.E("", errs.Range, why, nil).WithHint("give a later time, or none")
	}
	selected := selection{query: q, paths: map[uint64][]string{}}
	var failed error
	err = q.each(t.Last, func(interval uint64, records []*record) bool {
		for i := 0; i < len(records) && failed == nil; i++ {
			failed = selected.add(interval, records[i])
		}
		return failed == nil
	})
	if err := cmp.Or(err, failed); err != nil {
		return nil, err
	}
	return selected.revert()
}

// selection gathers the paths of a query's records.
type selection struct {
	query
	paths map[uint64][]string // by interval
	count int
}

// add selects the paths of a record. A rename selects both of its paths, also if one is outside the query's path.
func (s *selection) add(interval uint64, r *record) error {
	from, to := string(cmp.Or(r.OldPath, r.Path)), string(r.Path)
	switch {
	case r.Truncated:
		return errs.E("", errs.NameTooLong, fmt.Sprintf("a changed path below %.200q is longer than %d bytes", r.Path, meta.MaxPath), nil).WithHint("choose another path")
	case !within(from, s.root) || !within(to, s.root):
		return errs.E("", errs.Access, fmt.Sprintf("%.200q was moved into or out of the subtree", r.path()), nil).WithHint("use access to the whole drive")
	case !within(from, s.path) && !r.Dir && r.Via == "":
		if err := s.addCreation(interval, r); err != nil {
			return err
		}
	}
	return s.addPaths(interval, slices.Compact([]string{to, from})...)
}

func (s *selection) addPaths(interval uint64, paths ...string) error {
	s.paths[interval] = append(s.paths[interval], paths...)
	if s.count += len(paths); s.count > meta.MaxChangedPaths {
		return errs.E("", errs.TooBig, fmt.Sprintf("more than %d changes are selected", meta.MaxChangedPaths), nil).WithHint("limit them by time or path")
	}
	return nil
}

// addCreation selects the earlier changes of a file that was renamed into the query's path, if the
// same author has created the file and nobody else has changed it. For example, an editor saves /f by
// writing /f.tmp and renaming it. An undo of /f that took back only the rename would leave /f.tmp behind.
func (s *selection) addCreation(renamed uint64, rename *record) error {
	old := s.query
	old.by, old.path = "", string(rename.OldPath)
	var intervals []uint64
	var created bool
	err := old.each(renamed, func(interval uint64, records []*record) bool {
		for _, r := range slices.Backward(records) {
			if r.path() != old.path || interval == renamed && r.position >= rename.position-1 { // the departure, or later
				continue
			} else if r.Ino != rename.Ino || r.Author != rename.Author || r.Op == meta.Renamed {
				return false
			}
			if intervals, created = append(intervals, interval), r.Op == meta.Created; created {
				return false
			}
		}
		return true
	})
	for i := 0; created && i < len(intervals) && err == nil; i++ {
		err = s.addPaths(intervals[i], old.path)
	}
	return err
}

// revert orders the steps by time. The intervals of one large merge have the same moments, and become one step.
func (s *selection) revert() (*tree.Revert, error) {
	revert := &tree.Revert{Root: s.root, Path: s.path}
	for _, interval := range slices.Sorted(maps.Keys(s.paths)) {
		step, err := s.step(interval)
		if err != nil {
			return nil, err
		}
		if n := len(revert.Steps) - 1; n >= 0 && revert.Steps[n].Before == step.Before && revert.Steps[n].After == step.After {
			revert.Steps[n].Paths = append(revert.Steps[n].Paths, step.Paths...)
		} else {
			revert.Steps = append(revert.Steps, step)
		}
	}
	return revert, nil
}

// step returns the step of one interval. It ends at the next moment that is not a repetition, or at the live drive.
func (s *selection) step(interval uint64) (tree.RevertStep, error) {
	m, err := s.moment(s.v, interval)
	step := tree.RevertStep{
		Before: tree.Space{Layer: s.Layer, Pin: m.Pin}, After: tree.Space{Layer: s.Layer}, Paths: s.paths[interval],
		UndoesAll: m.Undone.covers(&s.query), UndoesPart: m.Undone.isPartOf(&s.query),
	}
	for next := interval + 1; next <= s.Last && err == nil; next++ {
		if m, err = s.moment(s.v, next); !m.Continues {
			step.After.Pin = m.Pin
			break
		}
	}
	return step, err
}

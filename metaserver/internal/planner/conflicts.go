package planner

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// conflictLog records conflicts, and resolves them as the options say. An unresolved conflict
// keeps our file, and the walk continues, so that the user sees all conflicts at once.
type conflictLog struct {
	options         *Options
	listed          []meta.Conflict // the first meta.MaxListedConflicts
	count, resolved uint64

	// splitErr is set if the options choose a side for only a part of a conflict.
	// It fails the merge only if the attempt that found it is the last.
	splitErr error
	// theirsWon has the outcome of each conflict, by the number of our file, so that
	// matchLinks decides the other names of that file alike.
	theirsWon map[meta.Ino]bool
	// overruled has their files that have lost a conflict to a chosen side. An undo reads it
	// (replayer.isBlocked). All branches of a log share this map.
	overruled map[meta.Ino]bool
}

func newConflictLog(o *Options) *conflictLog {
	return &conflictLog{options: o, theirsWon: map[meta.Ino]bool{}, overruled: map[meta.Ino]bool{}}
}

// branch returns the log for one attempt. It starts with the conflicts of l, and adds none to l.
func (l *conflictLog) branch() *conflictLog {
	b := *l
	b.listed, b.theirsWon = slices.Clip(l.listed), map[meta.Ino]bool{}
	return &b
}

// theirsWins records a conflict, and reports whether it is resolved for theirs. reason is for the user, and may be "".
func (l *conflictLog) theirsWins(path string, v versions, reason string) bool {
	return l.resolve(path, v, reason, l.resolution(cmp.Or(path, "/")))
}

// theirContentWins is theirsWins for two contents that cannot be merged, which the strategy option decides too.
func (l *conflictLog) theirContentWins(path string, v versions, reason string) bool {
	if v.ours.isRegular() && v.theirs.isRegular() && l.options.StrategyOption != "" && l.sideNamedFor(path) == "" {
		return l.resolve(path, v, reason, l.options.StrategyOption)
	}
	return l.theirsWins(path, v, reason)
}

func (l *conflictLog) resolve(path string, v versions, reason string, resolution meta.MergeSide) bool {
	c := newConflict(path, v, resolution)
	c.Reason = reason
	if v.ours != nil {
		l.theirsWon[v.ours.Ino] = c.Resolution == meta.MergeTheirs
	}
	if v.theirs != nil && c.Resolution == meta.MergeOurs {
		l.overruled[v.theirs.Ino] = true
	}
	l.add(c)
	return c.Resolution == meta.MergeTheirs
}

func newConflict(path string, v versions, resolution meta.MergeSide) meta.Conflict {
	return meta.Conflict{Path: []byte(cmp.Or(path, "/")), Ours: kindOf(v.base, v.ours), Theirs: kindOf(v.base, v.theirs), Resolution: resolution}
}

func (l *conflictLog) add(c meta.Conflict) {
	l.count++
	if c.Resolution != "" {
		l.resolved++
	}
	if len(l.listed) < meta.MaxListedConflicts {
		l.listed = append(l.listed, c)
	}
}

// resolution returns the side that wins a conflict at path, or "" if the conflict stays unresolved.
func (l *conflictLog) resolution(path string) meta.MergeSide {
	return cmp.Or(l.sideNamedFor(path), l.options.Prefer)
}

// sideNamedFor returns the side that the options name for a path, or for the nearest directory above it.
// For example, with ours for "/" and theirs for "/d", theirs wins at /d/f. It returns "" if no side is named.
func (l *conflictLog) sideNamedFor(path string) (side meta.MergeSide) {
	longest := 0
	consider := func(s meta.MergeSide, paths []meta.RawPath) {
		for _, named := range paths {
			if !Within(path, string(named)) {
				if Within(string(named), path) && path != "/" {
					l.splitErr = errs.E("", errs.Invalid, fmt.Sprintf("%q is part of the conflict at %q", named, path), nil).
						WithHint(fmt.Sprintf("choose a side for %q", path))
				}
			} else if len(named) > longest {
				side, longest = s, len(named)
			}
		}
	}
	consider(meta.MergeOurs, l.options.Ours)
	consider(meta.MergeTheirs, l.options.Theirs)
	return side
}

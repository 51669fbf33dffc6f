package tree

import (
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/textmerge"
	"agentdrive/metaserver/meta"
)

// conflict records one, and reports whether their side wins.
func (p *MergePlan) conflict(path string, d *pathDiff, ours *comparedFile) bool {
	c := newConflict(path, d, ours)
	c.Resolution = cmp.Or(p.sideNamedFor(string(c.Path)), p.options.Prefer)
	if ours != nil {
		p.conflicted[ours.Ino] = c.Resolution == meta.MergeTheirs
	}
	if p.overruled != nil && d.new != nil && c.Resolution == meta.MergeOurs {
		p.overruled[d.new.Ino] = true
	}
	p.addConflict(c)
	return c.Resolution == meta.MergeTheirs
}

func newConflict(path string, d *pathDiff, ours *comparedFile) meta.Conflict {
	return meta.Conflict{Path: []byte(cmp.Or(path, "/")), Ours: kindOf(d.old, ours), Theirs: kindOf(d.old, d.new)}
}

func (p *MergePlan) addConflict(c meta.Conflict) {
	p.Summary.ConflictCount++
	if c.Resolution != "" {
		p.Summary.Resolved++
	}
	if len(p.Summary.Conflicts) < meta.MaxListedConflicts {
		p.Summary.Conflicts = append(p.Summary.Conflicts, c)
	}
}

// sideNamedFor returns the side that the options give for a path or the nearest directory above it, or "".
func (p *MergePlan) sideNamedFor(path string) (side meta.MergeSide) {
	longest := 0
	consider := func(s meta.MergeSide, paths []meta.RawPath) {
		for _, named := range paths {
			if !within(path, string(named)) {
				if within(string(named), path) && path != "/" {
					p.splitConflict = errs.E("", errs.Invalid, fmt.Sprintf("%q is part of the conflict at %q", named, path), nil).
						WithHint(fmt.Sprintf("choose a side for %q", path))
				}
			} else if len(named) > longest {
				side, longest = s, len(named)
			}
		}
	}
	consider(meta.MergeOurs, p.options.Ours)
	consider(meta.MergeTheirs, p.options.Theirs)
	return side
}

// stopsAtMarkers makes a conflict of their file if it still has the markers of an update.
func (p *MergePlan) stopsAtMarkers(path string, d *pathDiff, ours *comparedFile) (bool, error) {
	if !p.crossed || p.options.Update || !p.mergesContents() || !d.old.isRegular() || !d.changesState() {
		return false, nil
	}
	text, _, err := p.options.Contents.bytes(p.theirs, d.new)
	if !textmerge.HasMarkers(text, p.options.Fork, p.options.Target) {
		return false, err
	}
	u := unitMerger{MergePlan: p}
	return !u.conflictBecause(path, versions{d.old, ours, d.new}, "the fork's file still has conflict markers"), nil
}

// markConflict records a conflict between two texts, and returns a state for our inode that
// has both. It returns nil if the options do not ask for that, or the files are no such texts.
func (p *MergePlan) markConflict(path string, base, ours, theirs *comparedFile) (*comparedFile, error) {
	if !p.options.Markers || !ours.isRegular() || !theirs.isRegular() || ours.isLinked() || theirs.isLinked() || p.sideNamedFor(path) != "" {
		return nil, nil
	}
	if base == nil && !sameAttributes(ours, theirs) {
		return nil, nil
	}
	texts, ok, err := p.readTexts(base, ours, theirs)
	result := combineAttributes(cmp.Or(base, theirs), ours, theirs)
	if !ok || result == nil {
		return nil, err
	}
	marked, _ := textmerge.Merge(texts[0], texts[1], texts[2], p.options.Target, p.options.Fork)
	if result = p.withData(result, marked); result != nil {
		c := newConflict(path, &pathDiff{old: base, new: theirs}, ours)
		c.Resolution = meta.MergeMarkers
		p.addConflict(c)
	}
	return result, nil
}

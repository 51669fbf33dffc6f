package planner

import (
	"cmp"
	"slices"

	"agentdrive/metaserver/internal/buildoutput"
	"agentdrive/metaserver/meta"
)

// Two sides that build different sources get different outputs, which git never sees. If such changes
// conflict, the target keeps its whole cache, so that the files in the cache still fit each other. The merged
// sources are newer, so the next build replaces what is out of date. The source drive keeps its own cache.
//
// For example, both sides have edited app.py and run it. The edits merge by lines, and our __pycache__ stays.

// cacheFinder recognizes caches, with the rules of package buildoutput.
type cacheFinder struct {
	contents     *Contents
	ours, theirs *outputFinder
}

func newCacheFinder(in *input) *cacheFinder {
	contents := in.options.Contents
	return &cacheFinder{contents, newOutputFinder(in.ours, contents), newOutputFinder(in.theirs, contents)}
}

// isIgnored reports whether a .gitignore of either side matches a path or a directory above it.
func (c *cacheFinder) isIgnored(path string, isDir bool) bool {
	return c.ours.dirOf(path).Ignores(path, isDir) || c.theirs.dirOf(path).Ignores(path, isDir)
}

// onlyIgnored reports whether there are unresolved conflicts, and their .gitignore files match them all.
func (c *cacheFinder) onlyIgnored(conflicts []meta.Conflict) (ignored bool) {
	for _, conflict := range conflicts {
		if conflict.Resolution != "" {
			continue
		}
		path := string(conflict.Path)
		if !c.theirs.dirOf(path).Ignores(path, c.theirs.files.resolve(path).isDir()) {
			return false
		}
		ignored = true
	}
	return ignored
}

// isCache reports whether the file f of the side s is a cache at path.
func (c *cacheFinder) isCache(path string, s side, f *File) bool {
	switch buildoutput.CacheRuleFor(path, f.isDir()) {
	case buildoutput.Always:
		return true
	case buildoutput.IfIgnored:
		return c.isIgnored(path, f.isDir())
	case buildoutput.IfMarked:
		if f.isDir() {
			return buildoutput.HasCacheTag(s.has(f)) && c.isIgnored(path, true)
		}
		return f.isExecutable() && c.isIgnored(path, false) && c.contents.isProgram(s, f)
	}
	return false
}

// isInCache reports whether a path of ours, or a directory above it, is a cache.
func (c *cacheFinder) isInCache(path string) bool {
	for i, char := range path + "/" {
		if char == '/' && i > 0 && c.isCache(path[:i], c.ours.files.side, c.ours.files.resolve(path[:i])) {
			return true
		}
	}
	return false
}

// keepsCache reports whether the path is a cache with conflicting changes, and records that ours stays.
// A user who has chosen a side for the path gets that side.
func (d *decider) keepsCache(c change) bool {
	if !d.in.mergesContents() || !c.ours.isDir() && SameState(c.ours, c.old) || d.in.options.choosesSideAround(c.path) {
		return false
	}
	s := d.in.ours
	if c.ours == nil {
		s = d.in.theirs
	}
	if !d.in.caches.isCache(c.path, s, cmp.Or(c.ours, c.new)) || !d.bothChanged(c.pathDiff, c.ours) {
		return false
	}
	if kept := &d.out.summary.KeptCaches; len(*kept) < meta.MaxListedConflicts {
		*kept = append(*kept, meta.RawPath(c.path))
	} else {
		d.out.skip(c.path)
	}
	return true
}

// bothChanged reports whether the sides have changed a file at or below their change differently. ours is our file there.
func (d *decider) bothChanged(theirs *pathDiff, ours *File) bool {
	in := d.in
	switch {
	case ours.isDir() && theirs.new.isDir():
		return slices.ContainsFunc(theirs.children, func(child *pathDiff) bool { return d.bothChanged(child, in.ours.find(ours, child.name)) })
	case ours.isDir() && theirs.old.isDir():
		return compareFiles(in.base, in.ours, theirs.name, theirs.old, ours).any((*pathDiff).addsOrModifies)
	case theirs.new.isDir() && theirs.old.isDir():
		return theirs.any((*pathDiff).addsOrModifies)
	}
	return theirs.changesState() && !SameState(ours, theirs.old) && !in.options.Contents.equalState(in.ours, ours, in.theirs, theirs.new)
}

// choosesSideAround reports whether the options choose a side for a path, or for anything below it.
func (o *Options) choosesSideAround(path string) bool {
	overlaps := func(named meta.RawPath) bool { return Within(path, string(named)) || Within(string(named), path) }
	return o.Prefer != "" || slices.ContainsFunc(o.Ours, overlaps) || slices.ContainsFunc(o.Theirs, overlaps)
}

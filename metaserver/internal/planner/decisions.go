package planner

import "agentdrive/metaserver/meta"

// decisions is the result of stage 3: what happens to each path of ours. Stage 4 works out the inodes.
type decisions struct {
	replacements []replacement
	attributes   []AttributeUpdate
	written      []writtenFile
	// onlyChildren has the entries that are taken from some of their directories, by their number. The others are taken whole.
	onlyChildren map[meta.Ino][]*pathDiff

	// Our files that follow their renames.
	moves map[meta.Ino]*movedFile // by their number
	moved map[meta.Ino]bool       // by our number

	// The paths that get their files, and the number of names that each of our files loses.
	// matchLinks and setTimes read them. A rollback leaves them empty.
	taken     []takenName
	lostNames map[meta.Ino]uint32 // by our number

	// Our inodes that are reserved for their files.
	counterparts map[meta.Ino]counterpart // by their number
	matched      map[meta.Ino]bool        // by our number

	summary                   meta.MergeReply // the counts of paths, KeptRefs, KeptCaches and Skipped
	gitLocks, removedGitLocks []meta.ReplacedFile
	budget                    pathBudget

	programs []string // the paths whose new state can make git run a program
	finder   *programFinder
}

func newDecisions() *decisions {
	return &decisions{
		moves: map[meta.Ino]*movedFile{}, moved: map[meta.Ino]bool{}, lostNames: map[meta.Ino]uint32{},
		counterparts: map[meta.Ino]counterpart{}, matched: map[meta.Ino]bool{}, onlyChildren: map[meta.Ino][]*pathDiff{},
	}
}

// replacement gives a name in our directory dir to their file, with all that is below that file.
// If theirs is nil, it removes the name.
type replacement struct {
	dir        *File
	name, path string
	versions
}

// isInPlace reports whether theirs has written to a regular file without replacing it, and ours has not changed it.
func (r *replacement) isInPlace() bool {
	return sameFile(r.base, r.theirs) && r.base.IsRegular() && SameState(r.ours, r.base)
}

// AttributeUpdate gives our file the attributes of their file, and leaves its names alone. The entries of a
// directory are decided separately.
type AttributeUpdate struct{ Ours, Theirs *File }

// writtenFile is a new file that neither side has, such as a merged packed-refs. It replaces
// whatever file the other decisions leave at its path.
type writtenFile struct {
	path string
	file *File
}

// takenName is a path that gets their file, which is not a directory.
type takenName struct {
	path         string
	ours, theirs *File
}

func (out *decisions) updateDirectory(ours, theirs *File) {
	out.summary.Modified++
	out.attributes = append(out.attributes, AttributeUpdate{ours, theirs})
}

// skip names temporary files whose change the result does not have.
func (out *decisions) skip(paths ...string) {
	out.summary.SkippedCount += uint64(len(paths))
	room := meta.MaxListedConflicts - len(out.summary.Skipped)
	out.summary.Skipped = append(out.summary.Skipped, meta.RawPaths(paths[:min(len(paths), room)])...)
}

// notePrograms looks at d, which is a difference from ours that the merge applies at path.
func (out *decisions) notePrograms(in *input, path string, d *pathDiff) {
	if !in.namesPrograms() {
		return
	}
	if out.finder == nil {
		out.finder = newProgramFinder(in.base, in.ours, in.theirs, in.ours, in.options.Contents)
	}
	out.programs = append(out.programs, out.finder.find(path, d)...)
}

// replace gives the name to their file, or removes the name. It counts each path that changes below it.
func (out *decisions) replace(in *input, c change) {
	out.replacements = append(out.replacements, replacement{c.dir, c.name, c.path, versions{c.old, c.ours, keepingOurTime(in, c)}})
	// What changes is the difference from ours, which is their difference from the base only if ours equals the base.
	d, taken := c.pathDiff, pathDiff{old: c.ours, new: c.new}
	if c.old.isDir() && !in.rollback || !SameState(c.old, c.ours) {
		d = compareFiles(in.ours, in.theirs, c.name, c.ours, c.new)
	}
	out.notePrograms(in, c.path, d)
	if d = out.arrive(d); d != nil {
		taken.children = d.children
	}
	if !in.rollback {
		taken.walk(c.path, out.take)
	}
	d.any(func(d *pathDiff) bool {
		out.count(in, d.old, d.new)
		return in.store.failed()
	})
}

// rewrite gives our inode the combined state result, which has their number.
func (out *decisions) rewrite(in *input, c change, result *File) {
	out.replacements = append(out.replacements, replacement{c.dir, c.name, c.path, versions{c.old, c.ours, result}})
	out.counterparts[result.Ino], out.matched[c.ours.Ino] = counterpart{ours: c.ours}, true
	out.notePrograms(in, c.path, &pathDiff{old: c.ours, new: result})
	out.summary.Modified++
	in.store.fail(out.budget.spend())
}

// take records a path that changes from our file d.old to their file d.new.
func (out *decisions) take(path string, d *pathDiff) {
	if d.old != nil {
		out.lostNames[d.old.Ino]++
	}
	if d.new != nil && !d.new.IsDir() {
		out.taken = append(out.taken, takenName{path, d.old, d.new})
	}
}

// count adds a path that changes from old to new to the summary.
func (out *decisions) count(in *input, old, new *File) {
	switch {
	case old == nil:
		out.summary.Added++
	case new == nil:
		out.summary.Removed++
	case !SameState(old, new):
		out.summary.Modified++
	}
	in.store.fail(out.budget.spend())
}

// keepingOurTime returns their file, with our modification time if theirs has changed neither that
// time nor the content. For example, a merge has given /a its own time, and the fork then changes
// only the mode of /a. The next merge must not take the time back to the fork's older one.
func keepingOurTime(in *input, c change) *File {
	if !in.mergesContents() || !c.ours.isRegular() || !c.old.isRegular() || !c.new.isRegular() ||
		c.old.Mtime != c.new.Mtime || !SameContent(c.ours, c.new) {
		return c.new
	}
	theirs := *c.new
	theirs.Mtime = c.ours.Mtime
	return &theirs
}

package planner

import (
	"agentdrive/internal/gitattributes"
	"agentdrive/metaserver/internal/textmerge"
	"agentdrive/metaserver/meta"
)

// combiner merges the three versions of one file that both sides have changed.
//
// Attributes and content are merged separately. For example, if ours has made a script executable
// and edited its first line, and theirs has edited its last line, the result is executable and
// has both edits. Bytes that neither side has are kept in File.Data. They travel in the patch as
// inline extents, which compaction later moves into blocks.
type combiner struct {
	in           *input
	conflicts    *conflictLog
	target       side // the drive that is changed, whose .gitattributes files apply
	writtenBytes int  // of all files that withData has returned
}

// combineOrResolve returns v.ours, v.theirs, or a new state for our inode. The result is nil if the path
// is removed. If the changes conflict, and the options resolve conflicts inside a file, it records the
// conflict. ok is false for any other conflict, which the caller must record.
func (c *combiner) combineOrResolve(path string, v versions) (result *File, ok bool) {
	if result, ok = c.combine(path, v); ok {
		return result, true
	}
	o := &c.in.options
	if !o.Markers && o.StrategyOption == "" || v.ours == nil || v.theirs == nil || v.ours.IsLinked() || v.theirs.IsLinked() || c.conflicts.sideNamedFor(path) != "" {
		return nil, false
	}
	resolution := o.StrategyOption
	if o.Markers {
		result, resolution = c.withMarkers(path, v), meta.MergeMarkers
	} else {
		result = c.withWinner(path, v, o.StrategyOption)
	}
	if result != nil {
		c.conflicts.add(newConflict(path, v, resolution))
	}
	return result, result != nil
}

// combine is combineOrResolve without the options. ok is false for any conflict.
func (c *combiner) combine(path string, v versions) (result *File, ok bool) {
	in, contents := c.in, c.in.options.Contents
	switch {
	case contents.equalState(in.ours, v.ours, in.theirs, v.theirs), contents.equalState(in.base, v.base, in.theirs, v.theirs):
		return v.ours, true
	case v.ours.IsLinked() || v.theirs.IsLinked(): // the result would also show under names that are decided elsewhere
		return nil, false
	case contents.equalState(in.base, v.base, in.ours, v.ours):
		return v.theirs, true
	}
	if result = combineAttributes(v, ""); result != nil {
		result = c.combineContents(path, v, result)
	}
	return result, result != nil
}

// combineAttributes returns a copy of their file, with our identity and the attributes of the side that has
// changed them. If both have, winner decides, and "" makes it a conflict. The result is nil for a conflict, and
// unless the files are regular. Mode, owner and extended attributes count as one value, because the mode
// is part of an ACL, which is an extended attribute.
func combineAttributes(v versions, winner meta.MergeSide) *File {
	if v.base != nil && !v.base.isRegular() || !v.ours.isRegular() || !v.theirs.isRegular() {
		return nil
	}
	switch {
	case SameAttributes(v.ours, v.theirs), v.base != nil && SameAttributes(v.ours, v.base):
		winner = meta.MergeTheirs
	case v.base != nil && SameAttributes(v.theirs, v.base):
		winner = meta.MergeOurs
	case winner == "":
		return nil
	}
	result := withIdentityOf(v.theirs, v.ours)
	if winner == meta.MergeOurs {
		result.Mode, result.UID, result.GID, result.AllXattrs = v.ours.Mode, v.ours.UID, v.ours.GID, v.ours.AllXattrs
	}
	if result.Mode&(meta.ModeSetuid|meta.ModeSetgid) != 0 {
		return nil // nobody has given that privilege to the combined content
	}
	return result
}

// combineContents gives the merged content to result, which starts with their content. It returns nil for a conflict.
func (c *combiner) combineContents(path string, v versions, result *File) *File {
	in, contents := c.in, c.in.options.Contents
	if contents.equal(in.ours, v.ours, in.theirs, v.theirs) || contents.equal(in.base, v.base, in.theirs, v.theirs) {
		return withContentOf(result, v.ours)
	}
	if contents.equal(in.base, v.base, in.ours, v.ours) {
		return result
	}
	driver := c.driver(path)
	base, ours, theirs, ok := c.readTexts(v)
	if !ok || !mergesLines(driver) {
		return nil
	}
	merged := textmerge.Merge(base, ours, theirs)
	if merged.IsClean() {
		return c.withData(result, merged.Ours())
	}
	// If a file was renamed over another file, the lines that others appended do not belong to the file that comes back.
	if in.undo != nil && v.base != nil && (sameFile(v.base, v.theirs) || !in.undoneRenames[v.base.id()]) {
		if data, clean := textmerge.RevertBeforeAppended(base, theirs, ours); clean {
			return c.withData(result, data)
		}
	}
	if driver == gitattributes.Union {
		return c.withData(result, merged.Union())
	}
	return nil
}

func withContentOf(result, ours *File) *File {
	result.Written, result.Size, result.Bytes, result.Mtime = ours.Stamp(), ours.Size, ours.Bytes, ours.Mtime
	return result
}

// mergesLines is false for a driver that is a program, because the servers cannot run it.
func mergesLines(d gitattributes.Driver) bool {
	return d == gitattributes.Text || d == gitattributes.Union
}

// driver reads the files that give a path its attributes. As in git, .git/info/attributes comes
// last, and the files of an outer repository do not apply inside an inner one.
func (c *combiner) driver(path string) gitattributes.Driver {
	files := newPathCache(c.target)
	read := func(path string) string {
		text, _ := c.in.options.Contents.bytes(c.target, files.resolve(path))
		return string(text)
	}
	var rules gitattributes.Rules
	top := ""
	for i, char := range path {
		if char != '/' {
			continue
		}
		if files.resolve(path[:i]+"/.git") != nil {
			rules, top = gitattributes.Rules{}, path[:i]
		}
		rules = rules.With(path[:i], read(path[:i]+"/.gitattributes"))
	}
	return rules.With(top, read(top+"/.git/info/attributes")).Driver(path)
}

// withMarkers returns a state for our inode that has the conflicting lines of both sides between
// markers, as git writes them. It returns nil if a version is no text, or if the attributes conflict.
func (c *combiner) withMarkers(path string, v versions) *File {
	result := combineAttributes(v, "")
	if result == nil || c.driver(path) == gitattributes.Binary {
		return nil
	}
	base, ours, theirs, ok := c.readTexts(v)
	if !ok {
		return nil
	}
	return c.withData(result, textmerge.Merge(base, ours, theirs).WithMarkers(c.in.options.Target, c.in.options.Fork))
}

// withWinner returns a state for our inode in which one side wins only what conflicts: some lines of a text,
// all of a binary file, the target of a link, or the attributes. It returns nil if the types differ, or if a text
// is too large to merge. Taking such a text whole would drop the other side's edits that do not conflict.
func (c *combiner) withWinner(path string, v versions, winner meta.MergeSide) *File {
	whole, text := v.theirs, textmerge.Result.Theirs
	if winner == meta.MergeOurs {
		whole, text = v.ours, textmerge.Result.Ours
	}
	if v.ours.Target != "" && v.theirs.Target != "" {
		return whole
	}
	result := combineAttributes(v, winner)
	if result == nil {
		return nil
	} else if combined := c.combineContents(path, v, result); combined != nil {
		return combined
	}
	isBinary := func(s side, f *File) bool { return !textmerge.IsText(c.in.options.Contents.start(s, f)) }
	if c.driver(path) == gitattributes.Binary || isBinary(c.in.base, v.base) || isBinary(c.in.ours, v.ours) || isBinary(c.in.theirs, v.theirs) {
		if winner == meta.MergeOurs {
			return withContentOf(result, v.ours)
		}
		return result
	}
	base, ours, theirs, ok := c.readTexts(v)
	if !ok {
		return nil
	}
	return c.withData(result, text(textmerge.Merge(base, ours, theirs)))
}

// readTexts returns the three contents. ok is false unless all are text. A missing base is an empty text.
func (c *combiner) readTexts(v versions) (base, ours, theirs []byte, ok bool) {
	read := func(s side, f *File, text *[]byte) (ok bool) {
		*text, ok = c.in.options.Contents.bytes(s, f)
		return ok && textmerge.IsText(*text)
	}
	ok = (v.base == nil || read(c.in.base, v.base, &base)) && read(c.in.ours, v.ours, &ours) && read(c.in.theirs, v.theirs, &theirs)
	return base, ours, theirs, ok
}

// withData returns a copy of f whose content is data, or nil if data is beyond the limits.
func (c *combiner) withData(f *File, data []byte) *File {
	if len(data) > maxMergedFile || c.writtenBytes+len(data) > maxWrittenBytes {
		return nil
	}
	c.writtenBytes += len(data)
	made := *f
	made.setData(data)
	return &made
}

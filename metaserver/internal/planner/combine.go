package planner

import (
	"cmp"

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
	writtenBytes int // of all files that withData has returned
}

// combine returns v.ours, v.theirs, or a new state for our inode. The result is nil if the path
// is removed. ok is false for a conflict.
func (c *combiner) combine(v versions) (result *File, ok bool) {
	in, contents := c.in, c.in.options.Contents
	switch {
	case contents.equalState(in.ours, v.ours, in.theirs, v.theirs), contents.equalState(in.base, v.base, in.theirs, v.theirs):
		return v.ours, true
	case v.ours.IsLinked() || v.theirs.IsLinked(): // the result would also show under names that are decided elsewhere
		return nil, false
	case contents.equalState(in.base, v.base, in.ours, v.ours):
		return v.theirs, true
	case !v.base.isRegular() || !v.ours.isRegular() || !v.theirs.isRegular():
		return nil, false
	}
	if result = combineAttributes(v); result != nil {
		result = c.combineContents(v, result)
	}
	return result, result != nil
}

// combineAttributes returns a copy of their file, with our identity and the attributes of the side
// that has changed them. It returns nil for a conflict. Mode, owner and extended attributes count
// as one value, because the mode is part of an ACL, which is an extended attribute.
func combineAttributes(v versions) *File {
	result := *v.theirs
	result.Original, result.Btime = v.ours.id().ino, v.ours.Btime
	if SameAttributes(v.theirs, v.base) {
		result.Mode, result.UID, result.GID, result.AllXattrs = v.ours.Mode, v.ours.UID, v.ours.GID, v.ours.AllXattrs
	} else if !SameAttributes(v.ours, v.base) && !SameAttributes(v.ours, v.theirs) {
		return nil
	}
	if result.Mode&(meta.ModeSetuid|meta.ModeSetgid) != 0 {
		return nil // nobody has given that privilege to the combined content
	}
	return &result
}

// combineContents gives the merged content to result, which starts with their content. It returns nil for a conflict.
func (c *combiner) combineContents(v versions, result *File) *File {
	in, contents := c.in, c.in.options.Contents
	if contents.equal(in.ours, v.ours, in.theirs, v.theirs) || contents.equal(in.base, v.base, in.theirs, v.theirs) {
		result.Written, result.Size, result.Bytes, result.Mtime = v.ours.Stamp(), v.ours.Size, v.ours.Bytes, v.ours.Mtime
		return result
	}
	if contents.equal(in.base, v.base, in.ours, v.ours) {
		return result
	}
	base, ours, theirs, ok := c.readTexts(v)
	if !ok {
		return nil
	}
	merged, clean := textmerge.Merge(base, ours, theirs, "", "")
	// An undo also accepts changes in adjacent lines. The exception is a file that was renamed
	// over another file: the lines that others added afterwards do not belong to the file that comes back.
	if !clean && in.undo != nil && (sameFile(v.base, v.theirs) || !in.undoneRenames[v.base.id()]) {
		merged, clean = textmerge.Revert(base, theirs, ours)
	}
	if !clean {
		return nil
	}
	return c.withData(result, merged)
}

// withMarkers returns a state for our inode that has the conflicting lines of both sides between
// markers, as git writes them. It returns nil if a version is no text, or if the attributes conflict.
func (c *combiner) withMarkers(v versions) *File {
	if v.base == nil && !SameAttributes(v.ours, v.theirs) {
		return nil
	}
	base, ours, theirs, ok := c.readTexts(v)
	result := combineAttributes(versions{cmp.Or(v.base, v.theirs), v.ours, v.theirs})
	if !ok || result == nil {
		return nil
	}
	marked, _ := textmerge.Merge(base, ours, theirs, c.in.options.Target, c.in.options.Fork)
	return c.withData(result, marked)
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
	made.Data, made.Written, made.Size, made.Bytes = data, unwritten, uint64(len(data)), uint64(len(data))
	return &made
}

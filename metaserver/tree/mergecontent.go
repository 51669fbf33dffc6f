package tree

import (
	"cmp"

	"agentdrive/metaserver/internal/textmerge"
	"agentdrive/metaserver/meta"
)

// This file decides the files that both sides have changed, by their contents.

func (p *MergePlan) mergesContents() bool { return !p.options.WholeFiles && !p.isRollback() }

func sameAttributes(a, b *comparedFile) bool {
	return a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID && a.xattrs == b.xattrs
}

// equalState is sameState, but looks at the bytes if the stamps differ.
func (p *MergePlan) equalState(sa side, a *comparedFile, sb side, b *comparedFile) (bool, error) {
	if a != nil && b != nil && !sameAttributes(a, b) {
		return false, nil
	}
	return p.options.Contents.equal(sa, a, sb, b)
}

// mergeBothChanged merges a path that is a directory on neither side, if both have changed it
// and that is no conflict.
func (p *MergePlan) mergeBothChanged(path string, d *pathDiff, dir, ours *comparedFile) (done bool, _ error) {
	if !p.mergesContents() || ours.isDir() || d.new.isDir() || !d.changesState() || sameState(ours, d.old) || sameState(ours, d.new) {
		return false, nil
	}
	result, ok, err := p.combineOrMark(path, d.old, ours, d.new)
	switch {
	case !ok || err != nil:
		return false, err
	case result == ours:
		return true, nil
	case result == d.new:
		return true, p.replace(path, d, dir, ours)
	}
	return true, p.rewrite(path, d, dir, ours, result)
}

// rewrite gives our file the state of result, which stands for theirs.
func (p *MergePlan) rewrite(path string, d *pathDiff, dir, ours, result *comparedFile) error {
	p.replacements = append(p.replacements, replacement{dir, d.name, path, ours, result, d.old})
	p.counterparts[result.Ino], p.matched[ours.Ino] = counterpart{ours: ours}, true
	p.Summary.Modified++
	return p.budget.spend()
}

func (p *MergePlan) combineOrMark(path string, base, ours, theirs *comparedFile) (*comparedFile, bool, error) {
	result, ok, err := p.combine(base, ours, theirs)
	if ok || err != nil {
		return result, ok, err
	}
	result, err = p.markConflict(path, base, ours, theirs)
	return result, result != nil, err
}

// combine returns ours, theirs or a new state for our inode. ok is false for a conflict.
func (p *MergePlan) combine(base, ours, theirs *comparedFile) (result *comparedFile, ok bool, _ error) {
	if same, err := p.equalState(p.ours, ours, p.theirs, theirs); same || err != nil {
		return ours, same, err
	}
	if same, err := p.equalState(p.base, base, p.theirs, theirs); same || err != nil {
		return ours, same, err
	}
	if ours.isLinked() || theirs.isLinked() { // their other names are decided elsewhere
		return nil, false, nil
	}
	if same, err := p.equalState(p.base, base, p.ours, ours); same || err != nil {
		return theirs, same, err
	}
	if !base.isRegular() || !ours.isRegular() || !theirs.isRegular() {
		return nil, false, nil
	}
	if result = combineAttributes(base, ours, theirs); result == nil {
		return nil, false, nil
	}
	result, err := p.combineContents(base, ours, theirs, result)
	return result, result != nil, err
}

// combineAttributes returns their file with our identity and the attributes of the side that
// changed them, or nil. They count as one, since the mode is part of an ACL.
func combineAttributes(base, ours, theirs *comparedFile) *comparedFile {
	result := *theirs
	result.Original, result.Btime = ours.id().ino, ours.Btime
	if sameAttributes(theirs, base) {
		result.Mode, result.UID, result.GID, result.xattrs = ours.Mode, ours.UID, ours.GID, ours.xattrs
	} else if !sameAttributes(ours, base) && !sameAttributes(ours, theirs) {
		return nil
	}
	if result.Mode&(meta.ModeSetuid|meta.ModeSetgid) != 0 {
		return nil // nobody has given the combined content that privilege
	}
	return &result
}

// combineContents gives result, which has their content, the merged one. It returns nil for a conflict.
func (p *MergePlan) combineContents(base, ours, theirs, result *comparedFile) (*comparedFile, error) {
	c := p.options.Contents
	agree, agreeErr := c.equal(p.ours, ours, p.theirs, theirs)
	theirsKept, theirsErr := c.equal(p.base, base, p.theirs, theirs)
	if err := cmp.Or(agreeErr, theirsErr); err != nil || agree || theirsKept {
		result.Written, result.Size, result.Bytes, result.Mtime = ours.content(), ours.Size, ours.Bytes, ours.Mtime
		return result, err
	}
	if oursKept, err := c.equal(p.base, base, p.ours, ours); err != nil || oursKept {
		return result, err
	}
	texts, ok, err := p.readTexts(base, ours, theirs)
	if !ok {
		return nil, err
	}
	merged, clean := textmerge.Merge(texts[0], texts[1], texts[2], "", "")
	if !clean && p.revert != nil && (sameFile(base, theirs) || !p.renamed[base.id()]) { // else those lines were for another file
		merged, clean = textmerge.Revert(texts[0], texts[2], texts[1])
	}
	if !clean {
		return nil, nil
	}
	return p.withData(result, merged), nil
}

// readTexts returns the three versions if all are text. A missing base is empty.
func (p *MergePlan) readTexts(base, ours, theirs *comparedFile) (texts [3][]byte, ok bool, err error) {
	sides := [3]side{p.base, p.ours, p.theirs}
	for i, f := range [3]*comparedFile{base, ours, theirs} {
		if i == 0 && f == nil {
			continue
		}
		if texts[i], ok, err = p.options.Contents.bytes(sides[i], f); !ok || !textmerge.IsText(texts[i]) {
			return texts, false, err
		}
	}
	return texts, true, nil
}

// keepingOurTime returns their file, with our modification time if they changed neither that
// nor the content. Ours may be that of an earlier merge, and must not go back.
func (p *MergePlan) keepingOurTime(d *pathDiff, ours *comparedFile) *comparedFile {
	if !p.mergesContents() || !ours.isRegular() || !d.old.isRegular() || !d.new.isRegular() ||
		d.old.Mtime != d.new.Mtime || !sameContent(&ours.inode, &d.new.inode) {
		return d.new
	}
	theirs := *d.new
	theirs.Mtime = ours.Mtime
	return &theirs
}

package state

import (
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Diff is DiffWith for a call without Gitignore.
func Diff(v kv.View, q *meta.DiffCall) ([]meta.PathChange, error) { return DiffWith(v, q, nil) }

// DiffWith returns all changes for a meta.DiffCall, which the server then splits into pages. There are three kinds of call:
//
//   - With By, it lists the changes of an author, from the history.
//   - Without From, it compares a fork, or with Parent the fork's parent, with the base of their next merge.
//   - Otherwise it compares two versions of one family.
//
// It returns errs.Unavailable while a merge is changing one of the sides.
func DiffWith(v kv.View, q *meta.DiffCall, contents *tree.MergeContents) ([]meta.PathChange, error) {
	if q.By != "" {
		return diffOfAuthor(v, q, contents)
	}
	if q.Parent && (q.From != meta.Version{} || q.To.Snapshot != "") {
		return nil, errs.E("", errs.Invalid, "the parent's side is compared only with the base of a fork's next merge", nil).
			WithHint("name the fork alone, without a snapshot or an old side")
	}
	to, err := spaceOf(v, q.To)
	if err != nil {
		return nil, err
	}
	if q.From == (meta.Version{}) {
		m, parent, err := ForkMerge(v, q.To.Drive)
		if err != nil {
			return nil, errs.E("", errs.Other, "", err).WithHint("name both sides of the diff")
		}
		if q.Parent {
			if to, err = spaceOf(v, meta.Version{Drive: parent.ID}); err != nil {
				return nil, err
			}
		}
		return m.Diff(v, to, q, contents)
	}
	other, err := LoadDrive(v, q.From.Drive)
	if err != nil && !errs.Is(err, errs.NotExist) { // it may be in another group
		return nil, err
	}
	fromRoot, fromErr := familyOf(v, other.Layer)
	toRoot, toErr := familyOf(v, to.Layer)
	if err := cmp.Or(fromErr, toErr); err != nil || fromRoot != toRoot {
		return nil, cmp.Or[error](err, errs.E("", errs.Invalid, "the drives are not related by forks", nil).WithHint("mount both, and use diff -r"))
	}
	from, err := spaceOf(v, q.From)
	if err != nil {
		return nil, err
	}
	return tree.DiffWith(v, from, to, q, contents)
}

// spaceOf returns a snapshot, or a live drive that no merge has closed.
func spaceOf(v kv.View, version meta.Version) (tree.Space, error) {
	if version.Snapshot != "" {
		_, s, err := FindSnapshot(v, version.Drive, version.Snapshot)
		return s.Space(), err
	}
	d, err := LiveDrive(v, version.Drive)
	return d.Space(), cmp.Or(err, CheckNotMerging(v, d.ID))
}

// SmallFile returns the attributes and all extents of the file that a call names, for a diff by lines.
// For a symbolic link, it returns the target as an inline extent.
func SmallFile(v kv.View, q *meta.ReadFileCall) (*meta.MapResult, error) {
	space, err := spaceOf(v, q.Version)
	file := new(meta.MapResult)
	if err == nil && q.MergeBase {
		var m tree.Merge
		if m, _, err = ForkMerge(v, q.Version.Drive); err == nil {
			space, file.Attr, err = m.BaseFile(v, string(q.Path))
		}
	} else if err == nil && q.Past != nil {
		space, file.Attr, err = pastFile(v, space, q.Past)
	} else if err == nil {
		file.Attr, err = space.ResolvePath(v, string(q.Path))
	}
	if file.Attr.Size > meta.MaxReadFile {
		err = errs.E("", errs.TooBig, fmt.Sprintf("%q has more than %d bytes", q.Path, meta.MaxReadFile), nil).WithHint("mount the drive to read it")
	}
	for err == nil && file.Covered < file.Attr.Size {
		var op meta.Op = &meta.ReadMap{Ino: file.Attr.Ino, Off: file.Covered, Len: file.Attr.Size - file.Covered}
		if file.Attr.Mode&meta.ModeType == meta.ModeSymlink {
			op = &meta.Readlink{Ino: file.Attr.Ino}
		}
		var res meta.Result
		res, err = space.Read(v, op)
		switch res := res.(type) {
		case *meta.BytesResult:
			file.Extents, file.Covered = []meta.Extent{{Kind: meta.ExtentInline, Len: uint32(len(res.Data)), Inline: res.Data}}, file.Attr.Size
		case *meta.MapResult:
			file.Extents, file.Blocks, file.Covered = append(file.Extents, res.Extents...), append(file.Blocks, res.Blocks...), res.Covered
		}
	}
	return file, err
}

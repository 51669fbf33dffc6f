package state

import (
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Diff answers meta.DiffCall with all pages. errs.Unavailable: a merge is changing one side.
func Diff(v kv.View, q *meta.DiffCall) ([]meta.PathChange, error) {
	to, err := spaceOf(v, q.To)
	if err != nil {
		return nil, err
	}
	if q.From == (meta.Version{}) {
		m, _, err := ForkMerge(v, q.To.Drive)
		if err != nil {
			return nil, errs.E("", errs.Other, "", err).WithHint("name both sides of the diff")
		}
		return tree.Diff(v, m.Base, to, string(q.Path))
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
	return tree.Diff(v, from, to, string(q.Path))
}

func spaceOf(v kv.View, version meta.Version) (tree.Space, error) {
	if version.Snapshot != "" {
		_, s, err := FindSnapshot(v, version.Drive, version.Snapshot)
		return s.Space(), err
	}
	d, err := LiveDrive(v, version.Drive)
	return d.Space(), cmp.Or(err, CheckNotMerging(v, d.ID))
}

// SmallFile returns the whole map of the file that a call names. A link's target is an inline extent.
func SmallFile(v kv.View, q *meta.ReadFileCall) (*meta.MapResult, error) {
	space, err := spaceOf(v, q.Version)
	if err == nil && q.MergeBase {
		var m tree.Merge
		m, _, err = ForkMerge(v, q.Version.Drive)
		space = m.Base
	}
	file := new(meta.MapResult)
	if err == nil {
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

package planner

import (
	"cmp"
	"math"

	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// File is an inode of any type on one side. A nil *File stands for a path that does not exist.
//
// There are four ways in which two files can be "the same":
//
//	sameFile     they are versions of one file, whatever has happened to either since
//	SameContent  they have the same type and bytes
//	SameState    they also have the same mode, owner and extended attributes; a diff shows nothing
//	identical    they also have the same times and hard links; a rollback changes nothing
type File struct {
	record.Inode
	AllXattrs   string            // all names and values as one text, for comparison
	LargeXattrs map[string]string // the extended attributes that have records of their own
	Data        []byte            // the content, if IsUnwritten
}

// versions is one path on the three sides.
type versions struct{ base, ours, theirs *File }

// unwritten is the stamp of bytes that the planner has made, for example by merging lines.
// The writer of the patch replaces it with a real stamp.
var unwritten = record.ContentStamp{Layer: math.MaxUint64, Serial: 1}

// IsUnwritten reports whether the content is in Data, and not in any stored version.
func (f *File) IsUnwritten() bool { return f.Written == unwritten }

// setData gives the file a content that no stored version has.
func (f *File) setData(data []byte) {
	f.Data, f.Written, f.Size, f.Bytes = data, unwritten, uint64(len(data)), uint64(len(data))
}

// IsLinked reports whether the file has several names. f may be nil.
func (f *File) IsLinked() bool { return f != nil && !f.IsDir() && f.Nlink > 1 }

// isDir is IsDir for a file that may be nil.
func (f *File) isDir() bool { return f != nil && f.IsDir() }

// isRegular is IsRegular for a file that may be nil.
func (f *File) isRegular() bool { return f != nil && f.IsRegular() }

func (f *File) isExecutable() bool { return f.isRegular() && f.Mode&0o100 != 0 }

// number is Ino, or 0 for nil.
func (f *File) number() meta.Ino {
	if f == nil {
		return 0
	}
	return f.Ino
}

// fileID identifies a file in a whole family. The inode number is not enough: a fork and its
// parent give out the same numbers independently, and a merge gives its copies new numbers.
type fileID struct {
	ino  meta.Ino // the first number that the file had
	born int64
	kind uint32
}

func (f *File) id() fileID { return fileID{cmp.Or(f.Original, f.Ino), f.Btime, f.Mode & meta.ModeType} }

func sameFile(a, b *File) bool { return a != nil && b != nil && a.id() == b.id() }

// withIdentityOf returns a copy of f that is a version of the file other.
func withIdentityOf(f, other *File) *File {
	result := *f
	result.Original, result.Btime = other.id().ino, other.Btime
	return &result
}

// SameContent compares types, link targets, devices, and the bytes of regular files. It compares
// bytes by their stamps and reads nothing, so two files that were written separately always differ.
func SameContent(a, b *File) bool {
	if a.Mode&meta.ModeType != b.Mode&meta.ModeType || a.Target != b.Target || a.Rdev != b.Rdev {
		return false
	}
	return !a.IsRegular() || a.Size == b.Size && (a.Size == 0 || a.Stamp() == b.Stamp())
}

// SameAttributes compares modes, owners and extended attributes.
func SameAttributes(a, b *File) bool {
	return a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID && a.AllXattrs == b.AllXattrs
}

// SameState compares all that a diff reports. It ignores times, links and the entries of a directory.
// Either file may be nil.
func SameState(a, b *File) bool {
	if a == nil || b == nil {
		return a == b
	}
	return SameAttributes(a, b) && SameContent(a, b)
}

func identical(a, b *File) bool {
	return SameState(a, b) && (a == nil || a.Atime == b.Atime && a.Mtime == b.Mtime && a.Ctime == b.Ctime &&
		(a.IsDir() || a.Nlink == b.Nlink && (a.Nlink == 1 || a.Ino == b.Ino)))
}

// differsOnlyInTimes reports whether a and b are versions of one file that has the same state, and no other name, in both.
func differsOnlyInTimes(a, b *File) bool {
	return sameFile(a, b) && SameState(a, b) && !a.IsLinked() && !b.IsLinked()
}

// kindOf names the change between two files that differ.
func kindOf(old, new *File) meta.DiffKind {
	switch {
	case old == nil:
		return meta.DiffAdded
	case new == nil:
		return meta.DiffRemoved
	}
	return meta.DiffModified
}

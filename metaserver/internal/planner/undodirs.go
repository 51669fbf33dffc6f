package planner

import (
	"cmp"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// The replay addresses a name by its directory, and not by its path, because anybody may rename
// the directories above it. So each directory needs one number on both sides, through all steps.

// dirNumbers gives the directories of an undo these numbers. A directory of the sides' stored
// version keeps its inode number. A newer directory gets the number of an empty copy, which the
// replay fills name by name.
type dirNumbers struct {
	base    side
	numbers map[meta.Ino]meta.Ino // of the newer directories, by inode
	inodes  map[meta.Ino]meta.Ino // the reverse
}

func newDirNumbers(base side) *dirNumbers {
	return &dirNumbers{base, map[meta.Ino]meta.Ino{}, map[meta.Ino]meta.Ino{}}
}

// numberOf returns the number of a directory of any version of the drive, or 0 if it has none yet.
func (d *dirNumbers) numberOf(dir *File) meta.Ino {
	if d.numbers[dir.Ino] == 0 && d.base.directory(dir.Ino) != nil {
		return dir.Ino
	}
	return d.numbers[dir.Ino]
}

// inodeOf is the reverse of numberOf.
func (d *dirNumbers) inodeOf(number meta.Ino) meta.Ino { return cmp.Or(d.inodes[number], number) }

// assign numbers a directory of the version from. It gets the number sameAs of an existing
// directory, which it then stands for, or a new number if sameAs is 0.
func (d *dirNumbers) assign(from side, dir *File, sameAs meta.Ino) meta.Ino {
	number := sameAs
	if number == 0 {
		number = d.base.adoptEmpty(from, dir)
	}
	d.numbers[dir.Ino], d.inodes[number] = number, dir.Ino
	return number
}

// directory returns the directory with a number. It returns nil if there is none, or if it is an orphan.
func (s side) directory(number meta.Ino) *File {
	if f := s.fileIfExists(number); f.isDir() && f.Nlink > 0 {
		return f
	}
	return nil
}

// at returns the file at a place, or nil.
func (s side) at(p Place) *File { return s.find(s.directory(p.Dir), p.Name) }

// placeOf returns the name of a directory. It returns the zero Place for the root, and for a directory without a name.
func (s side) placeOf(number meta.Ino) Place {
	at, moved := s.overlay.places[number]
	if !moved && number < firstEarlier && number != meta.RootIno {
		n, err := s.version.Inode(number)
		if err == nil {
			at.Dir = n.Parent
			at.Name, err = s.version.Name(n)
		}
		s.store.fail(err)
	}
	if f := s.at(at); f == nil || f.Ino != number {
		return Place{}
	}
	return at
}

// pathOf returns the path of a place.
func (s side) pathOf(at Place) (path string) {
	for ; at.Dir != 0; at = s.placeOf(at.Dir) {
		path = "/" + at.Name + path
	}
	return path
}

// moveDirectory gives a directory another name. It keeps two invariants, without which walks
// would not end: a directory has at most one name, and does not lie inside itself.
func (s side) moveDirectory(number meta.Ino, to Place) {
	for dir := to.Dir; dir != 0; dir = s.placeOf(dir).Dir {
		if dir == number {
			s.store.fail(errs.E("", errs.Invalid, fmt.Sprintf("the undo would move the directory %q into itself", to.Name), nil).WithHint("limit it with --since or --path"))
			return
		}
	}
	s.overlay.put(s.placeOf(number), 0)
	s.overlay.put(to, number)
}

// isReachable reports whether a path leads from the root to dir, without passing the directory avoid.
func (s side) isReachable(dir, avoid meta.Ino) bool {
	for dir != meta.RootIno && dir != 0 && dir != avoid {
		dir = s.placeOf(dir).Dir
	}
	return dir == meta.RootIno
}

package planner

import (
	"agentdrive/metaserver/internal/inomap"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// An overlay lets a name of a side stand for nothing, or for a file of any version in the family.
//
// Such a foreign file cannot keep its inode number, because the side's own version may use that
// number for another file, or for another state of the same file. It gets a number from
// firstEarlier upwards. For example, a merge has excluded /a, so the base of the next merge needs
// /a as it was at pin 3, where it was inode 7:
//
//	overlay.earlier[0]       = {pin 3, inode 7}
//	overlay.names[root]["a"] = firstEarlier + 0
//
// If /a is a directory, its children get such numbers when they are first read.

// firstEarlier is the first number for files of other versions. No stored inode has such a number.
const firstEarlier meta.Ino = 1 << 63

// Place is a name in a directory. The zero Place means "nowhere".
type Place struct {
	Dir  meta.Ino
	Name string
}

// overlay is the difference between a side and its stored version.
type overlay struct {
	*numbering
	names  map[meta.Ino]map[string]meta.Ino // by directory and name; 0 hides the name
	places map[meta.Ino]Place               // the last place to which put has given each number
	files  map[meta.Ino]*File               // files that replace the stored inodes
}

// numbering gives numbers to the files of other versions. The base and theirs of an undo share a
// numbering, so that a number means the same file on both. So do the base and ours of a rollback.
type numbering struct {
	earlier []record.FileRef // by number, counted from firstEarlier
	numbers map[record.FileRef]meta.Ino
	empty   map[meta.Ino]bool // directories whose stored entries are hidden
	stored  inomap.Map[*File] // those that were read so far, by number
}

func newOverlay() *overlay {
	n := &numbering{numbers: map[record.FileRef]meta.Ino{}, empty: map[meta.Ino]bool{}}
	return &overlay{n, map[meta.Ino]map[string]meta.Ino{}, map[meta.Ino]Place{}, map[meta.Ino]*File{}}
}

// set gives a name to a file. The number 0 hides the name.
func (o *overlay) set(dir meta.Ino, name string, number meta.Ino) {
	if o.names[dir] == nil {
		o.names[dir] = map[string]meta.Ino{}
	}
	o.names[dir][name] = number
}

// put is set, and also remembers the place for side.placeOf. It does nothing for the zero Place.
func (o *overlay) put(at Place, number meta.Ino) {
	if at.Dir != 0 {
		o.set(at.Dir, at.Name, number)
		o.places[number] = at
	}
}

// setAttributes gives dir, which has that number, the mode, owner and extended attributes of from.
// Either directory may be nil after an error.
func (o *overlay) setAttributes(number meta.Ino, dir, from *File) {
	if dir != nil && from != nil && !SameAttributes(dir, from) {
		changed := *dir
		changed.Mode, changed.UID, changed.GID, changed.AllXattrs = from.Mode, from.UID, from.GID, from.AllXattrs
		changed.Small, changed.XattrSize, changed.XattrKeys, changed.LargeXattrs = from.Small, from.XattrSize, from.XattrKeys, from.LargeXattrs
		o.files[number] = &changed
	}
}

// number returns the number of a file, and assigns one at the first call.
// A reference without a Point is to the side's own version, where files keep their inode numbers.
func (o *numbering) number(f record.FileRef) meta.Ino {
	if f.Point == (layers.Point{}) {
		return f.Ino
	}
	if o.numbers[f] == 0 {
		o.numbers[f], o.earlier = firstEarlier+meta.Ino(len(o.earlier)), append(o.earlier, f)
	}
	return o.numbers[f]
}

// numberBeside returns the number of the inode ino, which is stored in the same version as the file with the number known.
func (o *numbering) numberBeside(known, ino meta.Ino) meta.Ino {
	if known < firstEarlier {
		return ino
	}
	return o.number(record.FileRef{Point: o.earlier[known-firstEarlier].Point, Ino: ino})
}

// adopt returns the number on s of a file of the side from, which must have no overlay. It returns 0 for nil.
func (s side) adopt(from side, f *File) meta.Ino {
	if f == nil {
		return 0
	}
	return s.overlay.number(record.FileRef{Point: from.Point, Ino: f.Ino})
}

// adoptEmpty is adopt for a directory without its entries.
func (s side) adoptEmpty(from side, dir *File) meta.Ino {
	number := s.adopt(from, dir)
	s.overlay.empty[number] = true
	return number
}

// locate returns the version that stores a file, and the inode number there.
// A number from another side's numbering is looked up in the side's own version, which has no such inode.
func (s side) locate(number meta.Ino) (layers.Point, Version, meta.Ino) {
	if number < firstEarlier || int(number-firstEarlier) >= len(s.overlay.earlier) {
		return s.Point, s.version, number
	}
	f := s.overlay.earlier[number-firstEarlier]
	return f.Point, s.store.family.Open(f.Point), f.Ino
}

// ref returns a reference to a file that stays valid outside the side. It is zero for the number 0.
func (s side) ref(number meta.Ino) record.FileRef {
	if number == 0 {
		return record.FileRef{}
	}
	at, _, ino := s.locate(number)
	return record.FileRef{Point: at, Ino: ino}
}

package tree

import (
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// firstEarlier is the number that a side gives to the first file of another version that it meets.
// Real numbers would collide, because a fork and its parent give them out independently.
const firstEarlier meta.Ino = 1 << 63

// overlay changes what some names of a side stand for. Copies of the side share it.
type overlay struct {
	*numbering
	names  map[meta.Ino]map[string]meta.Ino // by directory; 0 hides a name
	places map[meta.Ino]namePlace           // where put has put each number last
	files  map[meta.Ino]*comparedFile       // replace what is stored
}

// numbering gives numbers to the files of other versions. Sides may share it.
type numbering struct {
	earlier []baseFile // by number, from firstEarlier
	numbers map[baseFile]meta.Ino
	empty   map[meta.Ino]bool // directories whose stored entries are hidden
	sides   map[layers.Point]side
}

func newOverlay() *overlay {
	return &overlay{numbering: new(numbering), places: map[meta.Ino]namePlace{}, files: map[meta.Ino]*comparedFile{}}
}

// put is set, and does nothing for the zero place.
func (o *overlay) put(at namePlace, ino meta.Ino) {
	if at.dir != 0 {
		o.set(at.dir, at.name, ino)
		o.places[ino] = at
	}
}

// setAttributes gives a directory the mode and owner of another. Either is nil after an error.
func (o *overlay) setAttributes(ino meta.Ino, dir, from *comparedFile) {
	if dir != nil && from != nil && !sameAttributes(dir, from) {
		changed := *dir
		changed.Mode, changed.UID, changed.GID, changed.xattrs = from.Mode, from.UID, from.GID, from.xattrs
		changed.Small, changed.XattrSize, changed.XattrKeys, changed.largeXattrs = from.Small, from.XattrSize, from.XattrKeys, from.largeXattrs
		o.files[ino] = &changed
	}
}

// emptyCopy is number for a directory without its entries.
func (o *numbering) emptyCopy(dir baseFile) meta.Ino {
	number := o.number(dir)
	o.empty[number] = true
	return number
}

func (o *overlay) set(dir meta.Ino, name string, ino meta.Ino) {
	if o.names == nil {
		o.names = map[meta.Ino]map[string]meta.Ino{}
	}
	if o.names[dir] == nil {
		o.names[dir] = map[string]meta.Ino{}
	}
	o.names[dir][name] = ino
}

func (o *numbering) number(f baseFile) meta.Ino {
	if f.Point == (layers.Point{}) {
		return f.ino
	}
	if o.numbers == nil {
		o.numbers, o.empty, o.sides = map[baseFile]meta.Ino{}, map[meta.Ino]bool{}, map[layers.Point]side{}
	}
	if o.numbers[f] == 0 {
		o.numbers[f], o.earlier = firstEarlier+meta.Ino(len(o.earlier)), append(o.earlier, f)
	}
	return o.numbers[f]
}

// numberBeside returns the number of the inode ino, which is in the same version as the file with the number known.
func (o *numbering) numberBeside(known, ino meta.Ino) meta.Ino {
	if known < firstEarlier {
		return ino
	}
	return o.number(baseFile{o.earlier[known-firstEarlier].Point, ino})
}

func (s side) point() layers.Point { return layers.Point{Layer: s.Layer, Pin: s.Pin} }

// locate returns the version that stores a file, and its number there.
func (s side) locate(ino meta.Ino) (side, meta.Ino) {
	if ino < firstEarlier || int(ino-firstEarlier) >= len(s.overlay.earlier) { // another side's number finds nothing
		return s, ino
	}
	f := s.overlay.earlier[ino-firstEarlier]
	if _, ok := s.overlay.sides[f.Point]; !ok {
		s.overlay.sides[f.Point] = Space{Layer: f.Layer, Pin: f.Pin}.side(s.raw)
	}
	return s.overlay.sides[f.Point], f.ino
}

// stored returns a file of the base as a mark records it.
func (s side) stored(ino meta.Ino) baseFile {
	if ino == 0 {
		return baseFile{}
	}
	at, ino := s.locate(ino)
	return baseFile{at.point(), ino}
}

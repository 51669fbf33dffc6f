package tree

import (
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// The source of a merge is the base of the next one, except at the names that the merge has left
// out. These keep the file that they had in an earlier base, so their changes stay pending.

// baseFile is a file of an earlier base or, without a Point, of the base itself. The zero value is no file.
type baseFile struct {
	layers.Point
	ino meta.Ino
}

func (x *baseFile) code(c *wire.Coder) {
	x.Point.Wire(c)
	wire.Uint(c, &x.ino)
}

// leftOutName is a name in dir that stands for the file was.
type leftOutName struct {
	dir  baseFile
	name string
	was  baseFile
}

// firstEarlier is the number that a side gives to the first file of an earlier base that it meets.
// Real numbers would collide, because a fork and its parent give them out independently.
const firstEarlier meta.Ino = 1 << 63

// overlay changes what some names of a side stand for. Copies of the side share it.
type overlay struct {
	names   map[meta.Ino]map[string]meta.Ino // by directory; 0 hides a name
	earlier []baseFile                       // by number, from firstEarlier
	numbers map[baseFile]meta.Ino
	sides   map[layers.Point]side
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

func (o *overlay) number(f baseFile) meta.Ino {
	if f.Point == (layers.Point{}) {
		return f.ino
	}
	if o.numbers == nil {
		o.numbers, o.sides = map[baseFile]meta.Ino{}, map[layers.Point]side{}
	}
	if o.numbers[f] == 0 {
		o.numbers[f], o.earlier = firstEarlier+meta.Ino(len(o.earlier)), append(o.earlier, f)
	}
	return o.numbers[f]
}

// numberBeside returns the number of the inode ino, which is in the same version as the file with the number known.
func (o *overlay) numberBeside(known, ino meta.Ino) meta.Ino {
	if known < firstEarlier {
		return ino
	}
	return o.number(baseFile{o.earlier[known-firstEarlier].Point, ino})
}

func (s side) point() layers.Point { return layers.Point{Layer: s.Layer, Pin: s.Pin} }

// locate returns the version that stores a file, and its number there.
func (s side) locate(ino meta.Ino) (side, meta.Ino) {
	if ino < firstEarlier {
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

// isCrossed reports whether a file of the base is a state of ours, which they got by an update or a
// merge. Their copy then has another number and other times.
func (p *MergePlan) isCrossed(base *comparedFile) bool {
	if base == nil || base.Ino < firstEarlier {
		return p.crossed
	}
	at := p.base.stored(base.Ino).Point
	return at.Layer == p.ours.Layer && at != p.origin
}

// keepNested leaves out again those names of the last mark that lie within a directory which is now left out.
func (p *MergePlan) keepNested() error {
	o := p.base.overlay
	kept := map[baseFile]bool{}
	for _, n := range p.leftOut {
		kept[n.was] = true
	}
	for _, n := range p.lastLeftOut { // outer names come first
		dir := o.number(n.dir)
		above := dir
		for !kept[p.base.stored(above)] && p.base.stored(above).ino != meta.RootIno {
			f, err := p.base.file(above)
			if err != nil {
				return err
			}
			above = o.numberBeside(above, f.Parent)
		}
		if kept[p.base.stored(above)] {
			p.leftOut, kept[n.was] = append(p.leftOut, leftOutName{p.base.stored(dir), n.name, n.was}), true
		}
	}
	return nil
}

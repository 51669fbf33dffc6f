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

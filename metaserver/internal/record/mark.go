package record

import (
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// LeftOutVersion is the version of a MergeMark with LeftOut, which only meta.ClusterV4 writes.
const LeftOutVersion = 5

// SpentPushesVersion is the version of a MergeMark with SpentPushes. Only a fork of a mirror has pushes, which needs meta.ClusterV5.
const SpentPushesVersion = 6

// MergeMark is a drive's record of the last merge or update from another drive. Its Point is the
// source of that merge, and so the base of the next.
type MergeMark struct {
	layers.Point
	// LeftOut has the names that the merge has excluded. At these names, the next base has
	// the file of an earlier base, so their changes stay pending.
	LeftOut []LeftOutName
	// SpentPushes is a pin of the source. Updates ignore the pushes whose base was this pin or an older pin (see planner/pushbase.go).
	SpentPushes layers.Pin
}

// LeftOutName says that in the base, a name in the directory Dir stands for the file Was.
type LeftOutName struct {
	Dir  FileRef
	Name string
	Was  FileRef // zero if the earlier base had no such name
}

// FileRef is an inode in a version of the family. Without a Point, it is an inode in the mark's own version.
type FileRef struct {
	layers.Point
	Ino meta.Ino
}

// Wire codes the fields in order.
func (x *MergeMark) Wire(c *wire.Coder) {
	x.Point.Wire(c)
	if c.Version() >= LeftOutVersion {
		wire.List(c, &x.LeftOut, func(c *wire.Coder, n *LeftOutName) {
			n.Dir.code(c)
			c.String(&n.Name)
			n.Was.code(c)
		})
	}
	if c.Version() >= SpentPushesVersion {
		wire.Uint(c, &x.SpentPushes)
	}
}

func (x *FileRef) code(c *wire.Coder) {
	x.Point.Wire(c)
	wire.Uint(c, &x.Ino)
}

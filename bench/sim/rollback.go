package sim

import (
	"bytes"
	"maps"
	"path"
	"slices"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// rollbackOracle applies committed rollbacks to the model. The paths and contents come from the model's
// own snapshots, and only inode numbers and times from the state. To the history and to the data oracle, a
// rollback is a change by another client, from the entry that closes the drive to the entry that opens it.
type rollbackOracle struct {
	*oracle
	author    *client
	snapshots map[string]map[string]fsNode // by name and path

	begin     *state.BeginMerge // of the rollback in progress, or nil
	began     stamp
	committed bool

	grownFiles, grownBytes uint64 // by all rollbacks, which ignore quotas
}

func newRollbackOracle(o *oracle) *rollbackOracle {
	author := &client{w: o.w, id: -1, name: "a rollback"}
	author.kernel = &kernel{c: author}
	return &rollbackOracle{oracle: o, author: author, snapshots: map[string]map[string]fsNode{}}
}

// applied takes an operation of the server that has succeeded.
func (o *rollbackOracle) applied(index uint64, op state.Internal) {
	switch op := op.(type) {
	case *state.CreateSnapshot:
		files := map[string]fsNode{}
		o.fs.walk("/", meta.RootIno, func(p string, n *fsNode) { files[p] = n.clone() })
		o.snapshots[op.Name] = files
	case *state.BeginMerge:
		o.begin, o.began, o.committed = op, o.w.observe(), false
	case *state.StagePatch:
		o.committed = op.Commit
		o.noteGrowth(index)
	case *state.AdvanceMerge:
		if o.begin == nil || o.begin.ID != op.ID {
			return
		}
		if o.committed {
			o.restore(index, o.snapshots[o.begin.From.Snapshot])
			o.noteGrowth(index)
		}
		o.begin = nil
	}
}

func (o *rollbackOracle) noteGrowth(index uint64) {
	before, after := o.use(index-1), o.use(index)
	o.grownFiles += max(after.Files, before.Files) - before.Files
	o.grownBytes += max(after.Bytes, before.Bytes) - before.Bytes
}

func (o *rollbackOracle) restore(index uint64, files map[string]fsNode) {
	nodes := o.locate(files)
	if nodes == nil {
		return
	}
	for ino, n := range o.fs.nodes { // any order
		if nodes[ino] == nil && n.attr.Nlink > 0 {
			o.removedAtOnce(ino)
			removed := n.clone()
			removed.attr, removed.names = o.readAttr(&meta.GetAttr{Ino: ino}), nil
			nodes[ino] = &removed
		}
	}
	m := &mutation{k: o.author.kernel, inv: o.began, resp: o.w.observe()}
	for _, ino := range slices.Sorted(maps.Keys(nodes)) {
		old, n := o.fs.nodes[ino], nodes[ino]
		if n.attr.IsRegular() && (old == nil || !bytes.Equal(old.data, n.data)) {
			o.w.data.replaced(m, ino, n.data)
			o.countCached(ino)
		}
		o.w.history.committed(index, m, o.fs.replace(n))
	}
	o.namesChanged()
}

// locate returns the files of a snapshot under the inode numbers that the drive now has at their paths.
func (o *rollbackOracle) locate(files map[string]fsNode) map[meta.Ino]*fsNode {
	nodes, byPath := map[meta.Ino]*fsNode{}, map[string]*fsNode{}
	for _, p := range slices.Sorted(maps.Keys(files)) {
		want := files[p]
		n := want.clone()
		if dir := byPath[path.Dir(p)]; dir == nil {
			n.attr = o.readAttr(&meta.GetAttr{Ino: meta.RootIno})
		} else {
			n.attr, n.parent = o.readAttr(&meta.Lookup{Parent: dir.attr.Ino, Name: path.Base(p)}), dir.attr.Ino
			dir.names[path.Base(p)] = n.attr.Ino
		}
		if a, b := n.attr, want.attr; a.Mode != b.Mode || a.Size != b.Size || a.Nlink != b.Nlink {
			o.w.fail("after a rollback %s is %+v, but the snapshot has %+v", p, a, b)
			return nil
		}
		nodes[n.attr.Ino], byPath[p] = &n, &n
	}
	return nodes
}

// readAttr executes a Lookup or GetAttr on the witness.
func (o *rollbackOracle) readAttr(op meta.Op) meta.Attr {
	res, err := state.Read(o.mem.View(), theDrive, op)
	switch res := res.(type) {
	case *meta.EntryResult:
		return res.Attr
	case *meta.AttrResult:
		return res.Attr
	}
	o.w.fail("after a rollback, %T %+v fails: %v", op, op, err)
	return meta.Attr{}
}

func (o *rollbackOracle) countCached(ino meta.Ino) {
	for _, c := range o.w.clients {
		if r := c.kernel.refs[ino]; r != nil && r.pages != nil {
			o.stats.rolledBack++
		}
	}
}

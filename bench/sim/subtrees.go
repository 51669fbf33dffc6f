package sim

import (
	"math/rand/v2"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// subtreeNames are the directories in the drive's root that clients mount. No application renames or
// removes them. Most work is in the first, and mounts of the whole drive move files between all.
var subtreeNames = []string{"a", "b"}

// subtree is a mounted directory, with the inodes that the model has in it.
type subtree struct {
	name   string
	root   meta.Ino
	inside map[meta.Ino]bool
	left   map[meta.Ino]bool // were inside, and then had only names outside
}

var (
	crossingMoves = []weighted{{Rename, 8}, {Link, 2}, {Unlink, 1}}
	crossingWork  = []weighted{
		{Create, 6}, {Mkdir, 2}, {Lookup, 4}, {ReadDir, 2}, {Unlink, 1}, {Rename, 1}, {Chmod, 2}, {GetAttr, 2},
		{Open, 5}, {Write, 6}, {Read, 6}, {Fsync, 1}, {Close, 1}, {Lock, 1}, {Unlock, 1},
	}
)

// crossingPlan moves files and directories out of subtrees and back, while the subtrees' mounts use them.
func crossingPlan(p *Plan, rng *rand.Rand) {
	p.Leases, p.subtrees = true, true
	for at := 300 * ms; at < planTime-time1; at += span(rng, 100*ms, 500*ms) {
		for i := range 12 {
			x := Step{At: at + span(rng, 0, 60*ms), Kind: pickKind(rng, crossingWork), Client: rng.IntN(p.Clients)}
			x.A, x.B, x.C = rng.Uint32()*rng.Uint32N(2), rng.Uint32N(3), rng.Uint32()
			if i < 3 {
				x.Kind = pickKind(rng, crossingMoves)
			}
			p.Steps = append(p.Steps, x)
		}
	}
	for range rng.IntN(6) {
		p.Steps = append(p.Steps, newFault(rng, p.Clients))
	}
	sortSteps(p.Steps)
}

// createSubtrees commits a short session for each subtree, which creates the directory.
func (r *raft) createSubtrees() {
	for i, name := range subtreeNames {
		open := meta.Open{Nonce: [16]byte{0xfe, byte(i)}, CreatePath: true, Capability: meta.Capability{Drive: theDrive, Path: "/" + name}}
		r.preload(&state.OpenSession{Open: open})
		r.preload(&state.CloseSession{Session: r.w.oracle.nonces[open.Nonce]})
	}
}

func (o *oracle) subtreeCreated(index uint64, now int64, name string, root meta.Attr) {
	if _, err := o.fs.execute(&meta.Make{Parent: meta.RootIno, Name: name, Ino: root.Ino, Mode: root.Mode}, now); err != nil {
		o.w.fail("entry %d: the model cannot create the subtree %s: %v", index, name, err)
	}
	o.w.history.committed(index, nil, o.fs.changes)
	o.subtrees = append(o.subtrees, &subtree{name: name, root: root.Ino, left: map[meta.Ino]bool{}})
	o.updateSubtrees()
}

// updateSubtrees follows a change of the model.
func (o *oracle) updateSubtrees() {
	for _, t := range o.subtrees {
		before := t.inside
		t.inside = map[meta.Ino]bool{}
		o.fs.walk("", t.root, func(_ string, n *fsNode) { t.inside[n.attr.Ino] = true })
		for ino := range before { // any order
			// The state records where an unlinked inode was only while some subtree is mounted.
			if o.isOutside(t, ino) || !t.inside[ino] && len(o.confined) == 0 {
				t.left[ino] = true
				o.stats.departures++
			}
		}
	}
}

// removedAtOnce is called before a rollback removes all names of a file. Any of them may count as the last.
func (o *oracle) removedAtOnce(ino meta.Ino) {
	for _, t := range o.subtrees {
		outside := o.fs.nodes[ino].attr.Nlink
		o.fs.walk("", t.root, func(_ string, n *fsNode) {
			if n.attr.Ino == ino {
				outside--
			}
		})
		if t.inside[ino] && outside > 0 && !o.fs.nodes[ino].attr.IsDir() {
			t.left[ino] = true
		}
	}
}

// isOutside reports whether an inode has names, and none in the subtree.
func (o *oracle) isOutside(t *subtree, ino meta.Ino) bool {
	n := o.fs.nodes[ino]
	return !t.inside[ino] && n != nil && n.attr.Nlink > 0
}

// pinCounts reports whether a session's pin keeps an unlinked inode. Of an inode that has ever left
// the session's subtree, the state tells whether its last name was inside.
func (o *oracle) pinCounts(index uint64, session meta.SessionID, ino meta.Ino) bool {
	for _, t := range o.subtrees {
		if t.root == o.confined[session] && t.left[ino] {
			places, err := state.Locate(o.views[index-2], theDrive, t.root, []meta.Ino{ino})
			return err == nil && places[0] == state.Inside
		}
	}
	return true
}

// checkConfined checks that a mutation is refused if it names an inode outside its session's subtree,
// and otherwise is not. It reports whether the mutation was refused.
func (o *oracle) checkConfined(index uint64, session meta.SessionID, op meta.Op, got meta.Outcome) bool {
	k := o.w.history.incarnations[session].k
	if k == nil || k.subtree == nil {
		return false
	}
	desc := meta.Describe(op)
	inos := desc.Inodes
	for _, name := range desc.Names {
		inos = append(inos, name.Dir)
	}
	isGone := func(ino meta.Ino) bool { return o.fs.nodes[ino] == nil }
	if got.Err != nil && got.Err.Kind == errs.Stale && slices.ContainsFunc(inos, isGone) {
		return true // the subtree check comes before the operation's own errors
	}
	refused := got.Err != nil && got.Err.Kind == errs.Access
	must := slices.ContainsFunc(inos, func(ino meta.Ino) bool { return o.isOutside(k.subtree, ino) })
	may := slices.ContainsFunc(inos, k.hasLeft) // a refusal stands even if the inode has come back
	if must && got.Err == nil || refused && !may {
		o.w.fail("entry %d: %T %+v in the subtree %s gives %s", index, op, op, k.subtree.name, outcomeText(got))
	}
	if refused && op.Kind() == meta.KindWrite {
		k.failed = true
		o.w.data.blockFailed(k.c)
	}
	return refused
}

// drawSubtree returns what a daemon mounts, or nil for the whole drive.
func (c *client) drawSubtree() *subtree {
	all := c.w.oracle.subtrees
	if len(all) == 0 {
		return nil
	}
	return [...]*subtree{nil, nil, nil, all[0], all[0], all[0], all[0], all[1]}[c.rng.IntN(8)]
}

// hasLeft reports whether an inode has ever left the mount's subtree. Its pins and locks may then be gone.
func (k *kernel) hasLeft(ino meta.Ino) bool { return k.subtree != nil && k.subtree.left[ino] }

// usesDeparted reports whether a request names an inode that has left the mount's subtree.
func (k *kernel) usesDeparted(x *call) bool {
	return slices.ContainsFunc(x.uses, func(r *ref) bool { return k.hasLeft(r.ino) })
}

// findSubtrees has a mount of the whole drive look up the subtrees that its kernel does not know.
func (k *kernel) findSubtrees() {
	for _, t := range k.c.w.oracle.subtrees {
		if _, open := k.looking[dentry{k.root, t.name}]; k.subtree == nil && k.refs[t.root] == nil && !open {
			k.stat(k.refs[k.root], t.name)
		}
	}
}

// rank orders the inodes from which a step chooses. Many plans work in the first directory and on the
// inodes after it, which must be the same in a subtree's mounts and in those of the whole drive.
func (k *kernel) rank(r *ref) int {
	switch all := k.c.w.oracle.subtrees; {
	case len(all) == 0 || k.subtree != nil:
	case r.ino == all[0].root:
		return -1
	case r.ino == all[1].root || r.ino == k.root:
		return 1
	}
	return 0
}

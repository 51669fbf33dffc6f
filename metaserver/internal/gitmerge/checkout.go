package gitmerge

import (
	"maps"
	"path"
	"slices"
	"strings"
)

// A checkout is a HEAD with its index: the repository's own, or that of one of its worktrees.
// The index must fit the commit at HEAD. Otherwise git shows changes as staged that nobody has
// staged, and the next commit silently reverts other commits.

// heads returns the paths of a side's HEAD files.
func (g *merger) heads(v *version) []string {
	heads := []string{"HEAD"}
	for _, dir := range children("worktrees", v) {
		heads = append(heads, dir+"/HEAD")
	}
	return heads
}

func (g *merger) isCheckedOut(branch string) bool {
	return slices.ContainsFunc(g.heads(g.ours), func(head string) bool { return g.ours.ref(head) == symbolic+branch })
}

// position is where a checkout stands: the value of its HEAD, such as "ref: refs/heads/main", and the commit to which that leads.
type position struct{ head, commit string }

func (v *version) position(head string) position { return position{v.ref(head), resolve(head, v.ref)} }

// mergeCheckouts decides each HEAD and its index. It runs after mergeRefs.
//
//   - If only theirs has moved, the checkout follows, unless their branch has lost against ours.
//   - If theirs is still at the base's commit, or at ours, HEAD stays, and the staged changes are merged.
//   - Otherwise HEAD stays. Their commit stays reachable, by its branch or under a new name, and the
//     merged working files show its changes as uncommitted.
//
// In the end each HEAD must lead to the commit that it had on the side from which it comes. For example,
// if ours has switched to the branch dev, and theirs has committed to dev, that is a conflict.
func (g *merger) mergeCheckouts() {
	heads := append(g.heads(g.ours), g.heads(g.theirs)...)
	slices.Sort(heads)
	for _, head := range slices.Compact(heads) {
		base, ours, theirs := g.base.position(head), g.ours.position(head), g.theirs.position(head)
		indexPath, result := path.Join(path.Dir(head), "index"), ours
		switch {
		case ours.head == "" || theirs.head == "":
			if base.head != "" {
				continue // a removed worktree
			} else if ours.head == "" {
				result = theirs
			}
		case ours == base && theirs != base && !g.rejected(theirs) && !g.isDisputed(head):
			result = theirs
			if ours.head != theirs.head {
				g.take(head)
			}
			g.mergeLog(head)
			g.mergeIndex(indexPath)
		case theirs.commit == base.commit || theirs.commit == ours.commit:
			g.mergeIndex(indexPath)
		default:
			// This keeps a detached HEAD. mergeRefs has kept a branch already.
			g.keep(head, g.theirs, g.ours, theirLabel+g.Name)
			// Their index is merged only if it has staged changes. And it must have seen the base's commit,
			// because otherwise the merged index would stage the reversal of that commit.
			if (!g.Crossed || g.theirs.descends(theirs.commit, base.commit)) && g.theirs.hasStaged(indexPath, theirs.commit) {
				g.mergeIndex(indexPath)
			}
		}
		commit := resolve(head, func(name string) string {
			if name == head {
				return result.head
			}
			return g.merged(name)
		})
		if commit != result.commit && (g.ours.has(indexPath) || g.theirs.has(indexPath)) {
			g.fail("one side has checked out %s, which the other has moved", strings.TrimPrefix(result.head, symbolic))
		}
	}
}

// rejected reports whether their HEAD is on a branch that has another commit in the result.
func (g *merger) rejected(at position) bool {
	return !isObjectName(at.head) && resolve(at.head[len(symbolic):], g.merged) != at.commit
}

// hasStaged reports whether the index at p may differ from a commit. It hashes the entries as a commit would, and compares the trees.
func (v *version) hasStaged(p, commit string) bool {
	x := v.index(p)
	if !v.has(p) {
		return false
	}
	c, ok := v.commit(commit)
	return !ok || !x.isPlain() || c.tree != treeName(x.entries, "", v.hash())
}

// mergeIndex merges the index at p three-way, entry by entry. For example, if ours has staged a.go and
// theirs has staged b.go, the result has both staged.
//
// Git trusts that a file is unchanged if its size and time match the entry, unless that time is not
// before the time of the index itself ("racy git"). Writing the index makes it newer, so entries
// that git distrusted are marked as unverified. So are their entries, which describe their files.
func (g *merger) mergeIndex(p string) {
	if !g.differs(g.base, g.theirs, p) || !g.differs(g.ours, g.theirs, p) {
		return
	}
	if !g.differs(g.base, g.ours, p) {
		g.takeIndex(p)
		return
	}
	base, ours, theirs := g.base.index(p), g.ours.index(p), g.theirs.index(p)
	if !base.isPlain() || !ours.isPlain() || !theirs.isPlain() {
		g.fail("both changed %s, which has unmerged paths or is split, sparse or damaged", p)
		return
	}
	was, result, wanted := base.byName(), ours.byName(), theirs.byName()
	written := g.ours.Stat(p).Seconds
	for _, e := range slices.Concat(base.entries, theirs.entries) {
		switch b, o, t := was[e.name], result[e.name], wanted[e.name]; {
		case t.staged == b.staged, t.staged == o.staged:
		case o.staged != b.staged:
			g.fail("%s is staged on one side, and staged or committed differently on the other", e.name)
		case t.name == "":
			delete(result, e.name)
		default:
			result[e.name] = t.unverified()
		}
	}
	var entries []indexEntry
	for _, name := range slices.Sorted(maps.Keys(result)) {
		e := result[name]
		if e.seconds() >= written {
			e = e.unverified()
		}
		for i, c := range name {
			if c == '/' && result[name[:i]].name != "" {
				g.fail("%s is staged as a file and as a directory", name[:i])
			}
		}
		entries = append(entries, e)
	}
	g.write(p, formatIndex(entries, g.ours.hash()))
}

// takeIndex takes their index, when ours has not changed its own. If ours has changed a file in the same
// second in which git recorded it, without changing its size, only the time of the index made git
// look at the content. Their index may be newer, so such entries are marked as unverified.
func (g *merger) takeIndex(p string) {
	theirs := g.theirs.index(p)
	was, written := g.base.index(p).byName(), g.base.Stat(p).Seconds
	entries, doubtful := slices.Clone(theirs.entries), false
	for i, e := range entries {
		if old, ok := was[e.name]; ok && e.seconds() >= written && e.seconds() == old.seconds() {
			entries[i], doubtful = e.unverified(), true
		}
	}
	if data := formatIndex(entries, g.theirs.hash()); doubtful && theirs.isPlain() && len(data) <= g.MaxWrite {
		g.write(p, data)
	} else {
		g.take(p)
	}
}

package gitmerge

import (
	"maps"
	"path"
	"slices"
	"strings"
)

// A checkout is a HEAD with its index: that of the repository, or of one of its worktrees.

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

// position is the value of a HEAD, and the commit to which that leads.
type position struct{ head, commit string }

func (v *version) position(head string) position { return position{v.ref(head), resolve(head, v.ref)} }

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
			// Their commit is not checked out, so its changes become changes of the working files.
			g.keep(head, g.theirs, g.ours, theirLabel+g.Name)
			// An index that never had our commit would stage its reversal.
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

// rejected reports whether the branch at a position of theirs has another value in the result.
func (g *merger) rejected(at position) bool {
	return !isObjectName(at.head) && resolve(at.head[len(symbolic):], g.merged) != at.commit
}

// hasStaged reports whether an index may differ from a commit.
func (v *version) hasStaged(p, commit string) bool {
	x := v.index(p)
	if !v.has(p) {
		return false
	}
	c, ok := v.commit(commit)
	return !ok || !x.isPlain() || c.tree != treeName(x.entries, "", v.hash())
}

// mergeIndex merges an index by entries.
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

// takeIndex takes their index. Git trusts an entry that is older than the index and has the size and
// second of its file, so we may have changed such a file unnoticed in the second of the fork.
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

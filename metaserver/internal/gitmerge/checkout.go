package gitmerge

import (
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
//   - If only theirs has moved, the checkout follows, unless their branch has lost against ours. It also
//     follows if both are on a branch that was fast-forwarded.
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
		indexPath, result := indexOf(head), ours
		onOneBranch := ours.head == theirs.head && ours.commit != theirs.commit
		switch {
		case ours.head == "" || theirs.head == "":
			if base.head != "" {
				continue // a removed worktree
			} else if ours.head == "" {
				result = theirs
			}
		case (ours == base || onOneBranch) && theirs != base && !g.rejected(theirs) && !g.isDisputed(head):
			result = theirs
			if ours.head != theirs.head {
				g.take(head)
			}
			g.mergeLog(head)
			g.mergeIndex(head, true)
		case theirs.commit == base.commit || theirs.commit == ours.commit:
			g.mergeIndex(head, false)
		default:
			// This keeps a detached HEAD. mergeRefs has kept a branch already.
			g.keep(head, g.theirs, g.ours, theirLabel+g.Name)
			switch {
			case g.Undo: // others have committed on top of the undone commits, so the index is theirs
			case g.Crossed && !g.commits.descends(theirs.commit, base.commit): // the merged index would stage the reversal of the base's commit
			case g.hasStaged(g.theirs, indexPath, theirs.commit):
				g.mergeIndex(head, false)
			case head == "HEAD" && g.Exists != nil:
				g.stageWhatAddMisses()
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
func (g *merger) hasStaged(v *version, p, commit string) bool {
	x := v.index(p)
	return v.has(p) && (!x.isPlain() || g.commits.get(commit).tree != treeName(x.entries, "", v.hash()))
}

func indexOf(head string) string { return path.Join(path.Dir(head), "index") }

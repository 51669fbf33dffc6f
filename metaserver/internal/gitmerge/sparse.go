package gitmerge

// A sparse checkout has only some of the tracked files. That is a choice of one checkout, and no change to
// the project. For example, a fork runs "git sparse-checkout set docs". Its merge must neither remove
// the parent's other files, nor make the parent's checkout sparse.

// The files in which "git sparse-checkout" records its choice.
const (
	sparsePatterns = "info/sparse-checkout"
	sparseSettings = "config.worktree"
)

// keepsSparseness reports whether the sides have chosen different files, so that our choice must stay.
// An undo takes a choice back like any other change.
func (g *merger) keepsSparseness() bool {
	return !g.Undo && !sameFile(g.ours, g.theirs, sparsePatterns)
}

func (e indexEntry) isLeftOut() bool { return e.extended&extendedSkipWorktree != 0 }

// sparseLike returns the entry, as part of the checkout exactly if other is.
func (e indexEntry) sparseLike(other indexEntry) indexEntry {
	if e.name != "" {
		e.extended = e.extended&^extendedSkipWorktree | other.extended&extendedSkipWorktree
	}
	return e
}

// OutsideCheckout returns the tracked paths that their sparse checkout leaves out.
// In a sparse index, a path that ends in a slash stands for a whole directory.
func (m Merge) OutsideCheckout() (paths []string) {
	if g := m.start(); g.theirs.has(sparsePatterns) && g.keepsSparseness() {
		for _, e := range g.theirs.index("index").entries {
			if e.isLeftOut() {
				paths = append(paths, e.name)
			}
		}
	}
	return paths
}

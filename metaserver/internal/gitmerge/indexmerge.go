package gitmerge

import (
	"encoding/hex"
	"maps"
	"slices"
)

// mergeIndex merges the index of a checkout three-way, entry by entry. For example, if ours has staged a.go
// and theirs has staged b.go, the result has both staged.
//
// If both have changed an entry, it must fit the commit at HEAD, so it comes from the side whose HEAD the
// result has. The other side's change is still in the merged working file, where it shows as not staged.
func (g *merger) mergeIndex(head string, followsTheirs bool) {
	p := indexOf(head)
	if len(g.sharedChanges(head)) == 0 {
		if !g.differs(g.base, g.theirs, p) {
			return
		} else if !g.differs(g.base, g.ours, p) && !g.keepsSparseness() {
			g.takeIndex(p)
			return
		}
	}
	if !g.differs(g.ours, g.theirs, p) {
		return
	}
	if !g.arePlain(p) {
		g.fail("both changed %s, which has unmerged paths or is sparse or damaged", p)
		return
	}
	g.takeEntries(head, func(base, ours, _ staged) bool { return followsTheirs || ours == base })
}

// stageWhatAddMisses is for their commits that arrive as changes of working files. It stages the changes that
// "git add -A" cannot find there: a file that was untracked with "git rm --cached", an ignored file that
// was added with "git add -f", and the commit of a submodule, which need not be checked out.
func (g *merger) stageWhatAddMisses() {
	if !g.arePlain("index") {
		return
	}
	g.takeEntries("HEAD", func(base, ours, theirs staged) bool {
		switch {
		case ours != base:
			return false
		case base.mode == modeSubmodule || theirs.mode == modeSubmodule:
			return true
		case theirs.name == "":
			return g.Exists(base.name)
		}
		return base.name == "" && g.IsIgnored(theirs.name)
	})
}

func (g *merger) arePlain(p string) bool {
	return g.base.index(p).isPlain() && g.ours.index(p).isPlain() && g.theirs.index(p).isPlain()
}

// takeEntries gives our index the entries that theirs has changed and that takes accepts.
func (g *merger) takeEntries(head string, takes func(base, ours, theirs staged) bool) {
	p, keepsSparseness := indexOf(head), g.keepsSparseness()
	was, result, wanted := g.baseEntries(head), g.ours.index(p).byName(), g.theirs.index(p).byName()
	changed := false
	for _, name := range slices.Concat(slices.Collect(maps.Keys(was)), slices.Collect(maps.Keys(wanted))) {
		b, o, t := was[name], result[name], wanted[name]
		if keepsSparseness {
			b, t = b.sparseLike(o), t.sparseLike(o)
		}
		if t.staged == b.staged || t.staged == o.staged {
			continue
		}
		if keepsSparseness && wanted[name].isLeftOut() && !o.isLeftOut() { // no working file brings the change
			g.fail(`a commit changed %s, which is outside the sparse checkout; run "git sparse-checkout disable" there`, name)
		}
		if !takes(b.staged, o.staged, t.staged) {
			continue
		}
		result[name], changed = t.unverified(), true // their entry describes their file
		if t.name == "" {
			delete(result, name)
		}
	}
	if changed {
		g.writeIndex(p, result)
	}
}

// baseEntries returns the base's index, with the changes of the commits that both sides have gained.
func (g *merger) baseEntries(head string) map[string]indexEntry {
	entries := g.base.index(indexOf(head)).byName()
	for _, c := range g.sharedChanges(head) {
		e := entries[c.Path]
		object, _ := hex.DecodeString(c.New.object)
		e.name, e.object, e.mode = c.Path, string(object), c.New.Mode
		entries[c.Path] = e
		if c.New.Mode == 0 {
			delete(entries, c.Path)
		}
	}
	return entries
}

// writeIndex replaces our index.
//
// Git trusts that a file is unchanged if its size and time match the entry, unless that time is not
// before the time of the index itself ("racy git"). Writing the index makes it newer, so entries
// that git distrusted are marked as unverified.
func (g *merger) writeIndex(p string, byName map[string]indexEntry) {
	written := g.ours.Stat(p).Seconds
	var entries []indexEntry
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		e := byName[name]
		if e.seconds() >= written {
			e = e.unverified()
		}
		for i, c := range name {
			if c == '/' && byName[name[:i]].name != "" {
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
	entries, rewrite := slices.Clone(theirs.entries), theirs.link != nil // ours may lack the shared part of a split index
	for i, e := range entries {
		if old, ok := was[e.name]; ok && e.seconds() >= written && e.seconds() == old.seconds() {
			entries[i], rewrite = e.unverified(), true
		}
	}
	if data := formatIndex(entries, g.theirs.hash()); rewrite && theirs.isPlain() && len(data) <= g.MaxWrite {
		g.write(p, data)
	} else {
		g.take(p)
	}
}

package tree

import (
	"cmp"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// A merge by path sees a rename as a removal and an addition. This file lets the changes of
// the other side follow the file. A rename that is tangled with a conflict or with another
// rename is not followed, and the rules for paths then report a conflict.

// diffAt is a difference with its position.
type diffAt struct {
	*pathDiff
	path   string
	parent *diffAt
}

// departure is a path of the base that one side no longer has.
type departure struct {
	from, to *diffAt // to is nil if the file was removed
	implicit bool    // it only went with its directory
}

func (d *departure) isRename() bool { return d != nil && d.to != nil && !d.implicit }

// departures pairs the paths that a side has vacated with those that it has added, by the
// identity of their files. It returns them by the number in the base, and in the order of paths.
func departures(changes *pathDiff) (byIno map[meta.Ino]*departure, list []*departure) {
	byIno = map[meta.Ino]*departure{}
	added, copies := map[fileID]*diffAt{}, map[fileID]int{}
	var visit func(*diffAt)
	visit = func(at *diffAt) {
		if at.old == nil && !at.new.isLinked() {
			added[at.new.id()] = at
			copies[at.new.id()]++
		} else if at.new == nil && !at.old.isLinked() {
			byIno[at.old.Ino] = &departure{from: at}
			list = append(list, byIno[at.old.Ino])
		}
		for _, child := range at.children {
			visit(&diffAt{child, at.path + "/" + child.name, at})
		}
	}
	if changes != nil {
		visit(&diffAt{pathDiff: changes})
	}
	for _, d := range list {
		if id := d.from.old.id(); copies[id] == 1 {
			d.to, copies[id] = added[id], 0
			above := byIno[d.from.parent.old.Ino]
			d.implicit = above != nil && above.to == d.to.parent && d.from.name == d.to.name
		}
	}
	return byIno, list
}

// renames is what the sides have renamed. The first two maps are by the number in the base.
type renames struct {
	byUs, byThem map[meta.Ino]*departure    // those to follow
	byBoth       map[meta.Ino]*comparedFile // the base of a file with the same new path, by their number
	disputes     []dispute
	allByUs      map[meta.Ino]*departure // also those that are not followed
	ourChanges   *pathDiff
	manyByUs     bool // too many for ourChanges
}

// dispute is a file that one side renamed, and the other removed or renamed differently.
type dispute struct {
	path         string
	ours, theirs meta.DiffKind
}

func (p *MergePlan) findRenames(changes *pathDiff) (*renames, error) {
	r := &renames{byUs: map[meta.Ino]*departure{}, byThem: map[meta.Ino]*departure{}, byBoth: map[meta.Ino]*comparedFile{}}
	if !p.mergesContents() {
		return r, nil
	}
	ourChanges, err := compareAt(p.base, p.ours, nil)
	if errs.Is(err, errs.TooBig) {
		r.manyByUs = true
		return r, nil
	} else if ourChanges == nil || err != nil {
		return r, err
	}
	r.ourChanges = ourChanges
	changed := map[meta.Ino]bool{}
	markChanged(ourChanges, changed)
	ours, ourList := departures(ourChanges)
	_, theirList := departures(changes)
	for _, t := range theirList {
		base := t.from.old
		if ours[base.Ino].isRename() || t.isRename() && changed[base.Ino] {
			if in, err := p.isRenameInUnit(t); err != nil {
				return nil, err
			} else if in {
				continue
			}
		}
		switch o := ours[base.Ino]; {
		case t.isRename() && o.isRename() && t.to.path == o.to.path:
			r.byBoth[t.to.new.Ino] = base
		case t.isRename() && o.isRename():
			r.disputes = append(r.disputes, dispute{t.from.path, meta.DiffRenamed, meta.DiffRenamed})
		case t.isRename() && o != nil && o.to == nil:
			r.disputes = append(r.disputes, dispute{t.from.path, meta.DiffRemoved, meta.DiffRenamed})
		case t.to == nil && o.isRename():
			r.disputes = append(r.disputes, dispute{t.from.path, meta.DiffRenamed, meta.DiffRemoved})
		case t.isRename() && changed[base.Ino] && (base.IsDir() || base.IsRegular()):
			r.byThem[base.Ino] = t
		}
	}
	for _, o := range ourList {
		if o.isRename() {
			r.byUs[o.from.old.Ino] = o
		}
	}
	r.allByUs = maps.Clone(r.byUs)
	return r, nil
}

// markChanged notes the files of the base at or below which a state has changed.
func markChanged(d *pathDiff, changed map[meta.Ino]bool) bool {
	found := d.changesState()
	for _, child := range d.children {
		found = markChanged(child, changed) || found
	}
	if found && d.old != nil {
		changed[d.old.Ino] = true
	}
	return found
}

// movedFile takes one of our files, with all that is below it, to the name that they gave it.
type movedFile struct {
	ours, result *comparedFile // result is nil if the file stays as it is
	arrived      bool
}

// renamePlan is the part of a MergePlan that follows renames.
type renamePlan struct {
	renames    *renames
	moves      map[meta.Ino]*movedFile // by their number
	moved      map[meta.Ino]bool       // by our number
	redirected []*departure            // our renames that their changes have followed
	visits     map[meta.Ino]int        // how often each of our files was merged
}

func (p *MergePlan) startFollowing(r *renames) {
	p.renamePlan = renamePlan{renames: r, moves: map[meta.Ino]*movedFile{}, moved: map[meta.Ino]bool{}, visits: map[meta.Ino]int{}}
	for _, ino := range slices.Sorted(maps.Keys(r.byThem)) {
		p.moves[r.byThem[ino].to.new.Ino] = new(movedFile)
	}
	for _, d := range r.disputes {
		p.addConflict(meta.Conflict{Path: []byte(d.path), Ours: d.ours, Theirs: d.theirs, Resolution: cmp.Or(p.sideNamedFor(d.path), p.options.Prefer)})
	}
}

// followRename merges a path if a rename has brought it there or taken it away.
func (p *MergePlan) followRename(path string, d *pathDiff, dir, ours *comparedFile) (done bool, _ error) {
	if ours != nil && len(p.renames.byUs) > 0 {
		p.visits[ours.Ino]++
	}
	if d.old == nil {
		base := p.renames.byBoth[d.new.Ino]
		if base == nil || ours == nil {
			return false, nil
		}
		d, err := (&comparison{old: p.base, new: p.theirs}).compare(d.name, base, d.new)
		if d == nil || err != nil {
			return true, err
		}
		return true, p.mergePath(path, d, dir, ours)
	}
	if r := p.renames.byUs[d.old.Ino]; r != nil && ours == nil && d.new != nil && d.new.IsDir() == d.old.IsDir() {
		if in, err := p.isInUnit(p.ours, r.to.path); in || err != nil {
			return false, err
		}
		p.redirected = append(p.redirected, r)
		there := *d
		there.name = r.to.name
		return true, p.mergeEntry(r.to.path, &there, r.to.parent.new)
	}
	if r := p.renames.byThem[d.old.Ino]; r != nil && d.new == nil && ours != nil && !ours.isLinked() && ours.id().kind == d.old.id().kind {
		p.replacements = append(p.replacements, replacement{dir, d.name, path, ours, nil, d.old})
		p.take(path, &pathDiff{old: ours})
		p.Summary.Removed++
		return true, p.mergeMoved(r, ours)
	}
	return false, nil
}

// mergeMoved merges our file with the one that they have renamed.
func (p *MergePlan) mergeMoved(r *departure, ours *comparedFile) error {
	base, theirs := r.from.old, r.to.new
	m := p.moves[theirs.Ino]
	m.ours, p.moved[ours.Ino] = ours, true
	if ours.IsDir() {
		d, err := (&comparison{old: p.base, new: p.theirs}).compare(r.to.name, base, theirs)
		if d == nil || err != nil {
			return err
		}
		return p.mergeDirectory(r.to.path, d, ours)
	}
	result, ok, err := p.combineOrMark(r.to.path, base, ours, theirs)
	if !ok && err == nil && p.conflict(r.to.path, &pathDiff{old: base, new: theirs}, ours) {
		result = theirs
	}
	if result != ours {
		m.result = result
	}
	return err
}

// arrive notes the moves that end within a difference that the merge takes, and returns it
// without what lies below them.
func (p *MergePlan) arrive(d *pathDiff) *pathDiff {
	if d == nil || d.new == nil || len(p.moves) == 0 {
		return d
	}
	rest := &pathDiff{name: d.name, old: d.old, new: d.new}
	if m := p.moves[d.new.Ino]; m != nil && d.old == nil {
		m.arrived = true
		return rest
	}
	for _, child := range d.children {
		rest.children = append(rest.children, p.arrive(child))
	}
	return rest
}

// dropTangled stops following the renames that did not work out, and reports whether there
// were any. The plan is then void.
func (p *MergePlan) dropTangled() bool {
	r := p.renames
	before := len(r.byUs) + len(r.byThem)
	for _, ino := range slices.Sorted(maps.Keys(r.byThem)) {
		if m := p.moves[r.byThem[ino].to.new.Ino]; m.ours == nil || !m.arrived {
			delete(r.byThem, ino)
		}
	}
	replaced := map[meta.Ino]int{}
	for _, x := range p.replacements {
		if x.ours != nil && len(p.redirected) > 0 {
			replaced[x.ours.Ino]++
		}
	}
	for _, d := range p.redirected {
		tangled := p.visits[d.to.new.Ino] > 1 || replaced[d.to.new.Ino] > 1
		for above := d.to.parent; above != nil; above = above.parent {
			tangled = tangled || replaced[above.new.Ino] > 0
		}
		if tangled {
			delete(r.byUs, d.from.old.Ino)
		}
	}
	return len(r.byUs)+len(r.byThem) < before
}

// addMoved gives our file their name for it.
func (b *patchBuilder) addMoved(dir *patchedInode, name, path string, m *movedFile) error {
	n, err := b.edit(m.ours)
	if err != nil {
		return err
	}
	if m.result != nil {
		n.source = m.result
	}
	b.setEntry(dir, n, name, path, encode(&entry{Ino: n.ino, Type: m.ours.Mode & meta.ModeType}))
	n.relink(dir, name, +1)
	return nil
}

// carry lists all that lies below a directory which moves, for directory quotas and the check of files in use.
func (b *patchBuilder) carry(path string, dir *comparedFile) error {
	return b.ours.eachChild(dir, func(name string, child *comparedFile) error {
		n, err := b.edit(child)
		if err == nil {
			err = b.budget.spend()
		}
		if err != nil {
			return err
		}
		if child.IsRegular() {
			b.touched = append(b.touched, touchedName{file: n, path: path + "/" + name})
		}
		return b.carry(path+"/"+name, child)
	})
}

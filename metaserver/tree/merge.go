package tree

import (
	"cmp"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/fileunit"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Merge is a three-way merge by path. It brings the changes from Base to
// Theirs into Ours, which is a head. If Base is Ours, that is a rollback to Theirs.
type Merge struct {
	Base, Ours, Theirs Space
	Prefer             meta.MergeSide
	Options            *MergeOptions // nil merges whole files
	Revert             *Revert       // makes it an undo or a restore
}

// MergeOptions is what the caller of a merge chooses and provides.
type MergeOptions struct {
	meta.MergeOptions
	Prefer   meta.MergeSide // instead of Merge.Prefer
	Fork     string         // the name of Theirs
	Target   string         // the name of Ours
	Contents *MergeContents // without it, no file can be read

	Author, Via string           // for the history of Ours
	Revert      *meta.RevertCall // from which package state makes Merge.Revert

	// CheckGitLocks, if it is set, gets MergePlan.GitLocks and RemovedGitLocks before package state reports conflicts or stages a patch.
	CheckGitLocks func(kept, removed []meta.ReplacedFile) error
}

// MergePlan is what a Merge will do to Ours. It is valid while its view is.
type MergePlan struct {
	// Summary has the counts and conflicts. The counts leave out the conflicts without a resolution.
	Summary meta.MergeReply
	// OnChanges, if it is set, gets what Patch changes before the first record.
	OnChanges func([]NameChange) error
	// GitLocks are the lock files in the repositories of Ours that the merge changes.
	GitLocks []meta.ReplacedFile
	// RemovedGitLocks are those that Theirs has removed, and the merge removes too. They are not in GitLocks.
	RemovedGitLocks []meta.ReplacedFile

	base, ours, theirs side
	options            MergeOptions
	revert             *Revert
	overruled          map[meta.Ino]bool // in an undo, their files that have lost a conflict
	renamed            map[fileID]bool   // the files whose rename is undone
	replacements       []replacement
	directories        []directoryUpdate
	written            []writtenFile
	writtenBytes       int
	budget             pathBudget
	unitRules          []fileunit.Rule // of the directories so far
	splitConflict      error           // the options choose a side for a part of a conflict
	crossed            bool            // see isCrossed
	origin             layers.Point    // of their drive
	// lastLeftOut is from the mark of the base, and leftOut for the mark of this merge.
	lastLeftOut, leftOut []leftOutName
	linkPlan
	renamePlan
}

// replacement gives a name in one of our directories to their file, with all that is below it.
type replacement struct {
	dir          *comparedFile
	name, path   string
	ours, theirs *comparedFile // either may be nil
	base         *comparedFile // nil if they added the name
}

// isInPlace reports whether they changed a regular file without replacing it, and we did not.
func (r *replacement) isInPlace() bool {
	return r.base != nil && r.theirs != nil && r.base.id() == r.theirs.id() && r.theirs.IsRegular() && r.base.IsRegular() && sameState(r.ours, r.base)
}

// directoryUpdate gives our directory the attributes of theirs.
type directoryUpdate struct{ ours, theirs *comparedFile }

// maxAttempts is how often a merge is planned with fewer renames, before it follows none.
const maxAttempts = 4

func (m Merge) start(v kv.View) *MergePlan {
	return &MergePlan{base: m.Base.side(v), ours: m.Ours.side(v), theirs: m.Theirs.side(v)}
}

// Plan decides the merge, and changes nothing.
func (m Merge) Plan(v kv.View) (*MergePlan, error) {
	p := m.start(v)
	p.options = *cmp.Or(m.Options, &MergeOptions{MergeOptions: meta.MergeOptions{WholeFiles: true}})
	p.options.Prefer = cmp.Or(p.options.Prefer, m.Prefer)
	if m.Revert != nil {
		return p.planRevert(m.Revert)
	}
	if err := p.readBaseMark(); err != nil {
		return nil, err
	}
	return p.planSides()
}

// planSides returns p, or a copy, with the decisions for its present sides.
func (p *MergePlan) planSides() (*MergePlan, error) {
	if err := p.checkOptions(); err != nil {
		return nil, err
	}
	changes, err := compareAt(p.base, p.theirs, nil)
	if err == nil {
		changes, err = p.filter(changes)
	}
	if changes == nil || err != nil {
		return p, err
	}
	return p.planChanges(changes)
}

// planChanges returns a copy of p that has decided their changes.
func (p *MergePlan) planChanges(changes *pathDiff) (*MergePlan, error) {
	root, rootErr := p.ours.file(meta.RootIno)
	renames, err := p.findRenames(changes)
	if err := cmp.Or(rootErr, err); err != nil {
		return nil, err
	}
	for attempt := 1; ; attempt++ {
		plan := *p
		plan.linkPlan = newLinkPlan()
		plan.startFollowing(renames)
		if err := plan.mergeDirectory("", changes, root); err != nil || plan.isRollback() {
			return &plan, err
		}
		if !plan.dropTangled() {
			err := plan.matchFiles(changes)
			return &plan, cmp.Or(err, plan.splitConflict)
		}
		if attempt == maxAttempts {
			renames.byUs, renames.byThem = nil, nil
		}
	}
}

func (p *MergePlan) isRollback() bool { return p.base.Space == p.ours.Space && p.revert == nil }

// mergeDirectory merges a path that is a directory for us and for them. Ours keeps its inode,
// so that mounts of it and processes in it go on.
func (p *MergePlan) mergeDirectory(path string, d *pathDiff, ours *comparedFile) error {
	modified := d.changesState() && !sameState(ours, d.new) && (sameState(ours, d.old) || p.conflict(path, d, ours))
	if modified {
		p.Summary.Modified++
	}
	if modified || p.isRollback() {
		p.directories = append(p.directories, directoryUpdate{ours, d.new})
	}
	children, err := p.mergeUnits(path, d, ours)
	for i := 0; i < len(children) && err == nil; i++ {
		err = p.mergeEntry(path+"/"+children[i].name, children[i], ours)
	}
	return err
}

func (p *MergePlan) mergeEntry(path string, d *pathDiff, dir *comparedFile) error {
	ours, err := p.ours.find(dir, d.name)
	if err != nil {
		return err
	}
	if done, err := p.followRename(path, d, dir, ours); done || err != nil {
		return err
	}
	return p.mergePath(path, d, dir, ours)
}

// mergePath merges their change d into ours, which has the name of d in dir.
func (p *MergePlan) mergePath(path string, d *pathDiff, dir, ours *comparedFile) error {
	if ours.isDir() && d.new.isDir() {
		return p.mergeDirectory(path, d, ours)
	}
	if stop, err := p.stopsAtMarkers(path, d, ours); stop || err != nil {
		return err
	}
	if done, err := p.mergeBothChanged(path, d, dir, ours); done || err != nil {
		return err
	}
	take, err := p.takesTheirs(path, d, ours)
	if !take || err != nil {
		return err
	}
	return p.replace(path, d, dir, ours)
}

// replace gives the name of d in our directory to their file, or removes it.
func (p *MergePlan) replace(path string, d *pathDiff, dir, ours *comparedFile) (err error) {
	p.replacements = append(p.replacements, replacement{dir, d.name, path, ours, p.keepingOurTime(d, ours), d.old})
	taken := pathDiff{old: ours, new: d.new}
	if d.old.isDir() && !p.isRollback() || !sameState(d.old, ours) {
		d, err = (&comparison{old: p.ours, new: p.theirs}).compare(d.name, ours, d.new)
	}
	if err != nil {
		return err
	}
	if d = p.arrive(d); d != nil {
		taken.children = d.children
	}
	if !p.isRollback() {
		taken.walk(path, p.take)
	}
	return p.count(d)
}

// takesTheirs decides a path that is not a directory on both sides.
func (p *MergePlan) takesTheirs(path string, d *pathDiff, ours *comparedFile) (bool, error) {
	// We made the name a link to another file, which counts even if that looks the same.
	relinked := ours.isLinked() && !sameFile(ours, d.old) && !sameFile(ours, d.new)
	switch {
	case p.isRollback():
		return true, nil
	case ours == nil && d.old.isDir() && d.new.isDir() && p.renames.allByUs[d.old.Ino] != nil && d.any((*pathDiff).changesState):
		// Their changes could not follow our rename, so even a removal would be lost.
		return p.conflict(path, d, ours), nil
	case !d.changesState() && !d.any((*pathDiff).addsOrModifies):
		// They changed only times or links, or removed files of a directory that we removed.
		onlyCopied := p.isCrossed(d.old) && !d.old.isLinked() && !d.new.isLinked()
		return sameState(ours, d.old) && !relinked && !onlyCopied, nil
	case sameState(ours, d.new):
		return d.new.isLinked() && !sameFile(ours, d.new) && (!relinked || p.conflict(path, d, ours)), nil
	case !sameState(ours, d.old), relinked:
		return p.conflict(path, d, ours), nil
	}
	// If they removed a directory, we may have added to it.
	below, err := (&comparison{old: p.base, new: p.ours}).compare(d.name, d.old, ours)
	return !below.any((*pathDiff).addsOrModifies) || p.conflict(path, d, ours), err
}

// count adds the difference between ours and theirs to the summary.
func (p *MergePlan) count(d *pathDiff) (err error) {
	d.any(func(d *pathDiff) bool {
		switch {
		case d.old == nil:
			p.Summary.Added++
		case d.new == nil:
			p.Summary.Removed++
		case d.changesState():
			p.Summary.Modified++
		}
		err = p.budget.spend()
		return err != nil
	})
	return err
}

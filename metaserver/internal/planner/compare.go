package planner

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/inomap"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Stage 1 compares each side with the base, by path.
//
// The cost depends on the changes, not on the size of the drive. The store knows which inodes and
// entries may differ between two versions. The comparison climbs from each of them to the root,
// and notes the names on the way as suspects. It then walks down from the root, along the
// suspects only. For example, if only /src/lib/a.go was written, it reads the entries "src",
// "lib" and "a.go" on both sides, and lists no directory. It lists a directory only if the two
// sides have different inodes at that path, as after a rename.

// changes is the result of stage 1.
type changes struct {
	spentPushes layers.Pin // for the next mark
	theirs      *pathDiff  // from the base to theirs, without the names that are left out; nil if nothing differs
	leftOut     leftOut
	ours        *ourChanges
}

// ourChanges leads from the base to ours. Only renames and the times of build outputs need it, so the comparison
// runs at the first use. A fork that has edited one file thus merges quickly into a parent that has gained a large tree.
type ourChanges struct {
	in       *input
	compared bool
	found    *pathDiff
	tooLarge bool
}

// diff returns nil if ours has no changes. It also does if ours has too many, so that a small fork can still be merged.
func (o *ourChanges) diff() (_ *pathDiff, tooLarge bool) {
	if !o.compared {
		var err error
		o.found, err = compareAt(o.in.base, o.in.ours, nil)
		o.compared, o.tooLarge = true, err != nil
	}
	return o.found, o.tooLarge
}

var errMany = errors.New("there are more changes")

// isCheap reports whether diff has run already, or would follow at most limit changed records.
func (o *ourChanges) isCheap(limit int) bool {
	return o.compared || o.in.store.family.EachChange(o.in.base.Point, o.in.ours.Point, func(meta.Ino, string) error {
		if limit--; limit < 0 {
			return errMany
		}
		return nil
	}) == nil
}

// compareSides is stage 1.
func compareSides(in *input) (c changes) {
	compare := func() {
		var err error
		c.theirs, err = compareAt(in.base, in.theirs, nil)
		in.store.fail(err)
	}
	compare()
	if c.theirs != nil && hideUnfinished(in, c.theirs, in.ours.root) {
		compare()
	}
	aligned := alignBase(in, c.theirs)
	c.spentPushes = aligned.spentPushes
	if len(aligned.original) > 0 {
		compare()
	}
	if o := &in.options; o.Path != "" || len(o.Exclude) > 0 || o.Gitignore || o.ExcludeGitPrograms {
		c.leftOut = leaveOut(in, c.theirs, aligned)
		compare()
	}
	c.ours = &ourChanges{in: in}
	return c
}

// pathDiff is a path at or below which two sides are not identical. An added or removed
// directory has all its files as children.
type pathDiff struct {
	name     string
	old, new *File
	children []*pathDiff // sorted by name
}

// any reports whether match holds for d or for a difference below d. d may be nil.
func (d *pathDiff) any(match func(*pathDiff) bool) bool {
	return d != nil && (match(d) || slices.ContainsFunc(d.children, func(c *pathDiff) bool { return c.any(match) }))
}

// walk visits d, which is at path, and then all differences below d.
func (d *pathDiff) walk(path string, visit func(string, *pathDiff)) {
	visit(path, d)
	for _, child := range d.children {
		child.walk(path+"/"+child.name, visit)
	}
}

// changesState is false if only times, hard links or children differ.
func (d *pathDiff) changesState() bool { return !SameState(d.old, d.new) }

func (d *pathDiff) addsOrModifies() bool { return d.new != nil && d.changesState() }

// pathBudget counts the paths of a comparison or a plan, because the leader holds them all in memory.
type pathBudget int

// spend counts a path, and returns errs.TooBig if there are too many.
func (b *pathBudget) spend() error {
	if *b >= meta.MaxChangedPaths {
		return errs.E("", errs.TooBig, fmt.Sprintf("more than %d paths differ", meta.MaxChangedPaths), nil).
			WithHint("fork or mount the version that you need instead")
	}
	*b++
	return nil
}

// comparison is one walk down two sides.
type comparison struct {
	old, new side
	// suspects applies to the directories that have the same number on both sides. If it is nil, all names may differ.
	suspects *suspects
	budget   pathBudget
	tooLarge error
}

// compareAt compares two sides at and below a path. It returns nil if they are identical.
// Its own error is errs.NotExist for the path, or errs.TooBig; errors of reading go to the store.
func compareAt(old, new side, path []string) (*pathDiff, error) {
	a, b := old.root(), new.root()
	for _, name := range path {
		a, b = old.find(a, name), new.find(b, name)
	}
	if a == nil && b == nil {
		return nil, errs.E("", errs.NotExist, "the path exists in neither version", nil).WithHint("give it from the root of the drive")
	}
	if old.store.failed() || old.Point == new.Point && len(old.overlay.names)+len(new.overlay.names)+len(old.overlay.files) == 0 {
		return nil, nil
	}
	c := &comparison{old: old, new: new, suspects: findSuspects(old, new)}
	d := c.compare("", a, b)
	return d, c.tooLarge
}

// compareFiles compares a of the side old with b of the side new. The two may be at different
// paths, so it lists all directories below them. It returns nil if they are identical.
func compareFiles(old, new side, name string, a, b *File) *pathDiff {
	c := &comparison{old: old, new: new}
	d := c.compare(name, a, b)
	old.store.fail(c.tooLarge)
	return d
}

// suspects is what may differ between two sides, by directory.
type suspects struct {
	entries map[meta.Ino][]string
	// files has the changed inodes and the directories above them. Their names are looked up only
	// when the walk needs them, which it does not inside a new directory.
	files map[meta.Ino][]*File
	seen  inomap.Map[bool] // the numbers of all those files
}

// findSuspects returns the changed entries, and the way from the root to each changed inode.
func findSuspects(old, new side) *suspects {
	s := &suspects{entries: map[meta.Ino][]string{}, files: map[meta.Ino][]*File{}}
	s.seen.Set(meta.RootIno, true)
	for _, o := range []*overlay{old.overlay, new.overlay} {
		for dir, names := range o.names {
			s.entries[dir] = slices.AppendSeq(s.entries[dir], maps.Keys(names))
			s.climb(new, dir)
		}
	}
	var changed []meta.Ino
	var listed inomap.Map[bool]
	new.store.fail(new.store.family.EachChange(old.Point, new.Point, func(ino meta.Ino, name string) error {
		if name != "" {
			s.entries[ino] = append(s.entries[ino], name)
		}
		if !listed.Get(ino) {
			listed.Set(ino, true)
			changed = append(changed, ino)
		}
		return nil
	}))
	// The changes come in the order in which they were made. In the order of their numbers, the store reads
	// each range of inodes once, also if the tree is larger than its caches.
	slices.Sort(changed)
	for i := 0; i < len(changed) && !new.store.failed(); i++ {
		s.climb(new, changed[i])
	}
	return s
}

// climb adds a stored inode of the side new, and the directories above that inode.
func (s *suspects) climb(new side, ino meta.Ino) {
	if s.seen.Get(ino) {
		return
	}
	s.seen.Set(ino, true)
	if ino >= firstEarlier { // only an overlay can name it
		return
	}
	f := new.fileIfExists(ino)
	if f == nil { // it was removed, so its entry is among the changes
		return
	}
	parents, err := new.version.Parents(&f.Inode)
	new.store.fail(err)
	for _, link := range parents {
		s.files[link.Dir] = append(s.files[link.Dir], f)
		s.climb(new, link.Dir)
	}
}

// namesIn returns the names that may differ in a directory of the side new, sorted.
func (s *suspects) namesIn(new side, dir meta.Ino) []string {
	names := slices.Clone(s.entries[dir])
	for _, f := range s.files[dir] {
		name, err := new.version.HintedName(&f.Inode)
		new.store.fail(err)
		if name != "" {
			names = append(names, name)
			continue
		}
		new.eachEntry(dir, func(name string, ino meta.Ino) {
			if s.seen.Get(ino) {
				names = append(names, name)
			}
		})
		break
	}
	return sortedNames(names)
}

func (c *comparison) compare(name string, a, b *File) *pathDiff {
	d := &pathDiff{name: name, old: a, new: b}
	for _, name := range c.namesToCompare(a, b) {
		child := c.compare(name, c.old.find(a, name), c.new.find(b, name))
		if c.tooLarge != nil || c.old.store.failed() {
			return nil
		}
		if child != nil {
			d.children = append(d.children, child)
		}
	}
	if len(d.children) == 0 && identical(a, b) {
		return nil
	}
	if c.tooLarge = c.budget.spend(); c.tooLarge != nil {
		return nil
	}
	return d
}

func (c *comparison) namesToCompare(a, b *File) []string {
	if c.suspects != nil && a.isDir() && b.isDir() && a.Ino == b.Ino {
		return c.suspects.namesIn(c.new, a.Ino)
	}
	return sortedNames(append(c.old.list(a), c.new.list(b)...))
}

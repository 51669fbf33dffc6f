package planner

import (
	"errors"
	"slices"
	"strings"

	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Differs reports whether Diff would list anything but the index of a git repository. An update and `git status`
// rewrite that file, and whatever is staged in it is also among the repository's objects.
//
// Differs follows only the first few changed records, and more of them only if those make no difference.
// So a fork with a large new tree costs as much as one with a single edit.
func Differs(family Family, from Base, to layers.Point) (bool, error) {
	for limit := 8; ; limit *= 32 {
		sample := &firstChanges{Family: family, left: limit}
		st := &store{family: sample}
		old, new := from.side(st), st.side(to)
		c := &comparison{old: old, new: new, suspects: findSuspects(old, new)}
		if sample.left == limit && len(from.LeftOut) == 0 {
			return false, st.err
		}
		if differs := c.differs(old.root(), new.root()); differs || sample.left >= 0 || st.failed() {
			return differs, st.err
		}
	}
}

// firstChanges is a Family that lists a limited number of changes. left is negative if there were more.
type firstChanges struct {
	Family
	left int
}

func (f *firstChanges) EachChange(old, new layers.Point, fn func(meta.Ino, string) error) error {
	err := f.Family.EachChange(old, new, func(ino meta.Ino, name string) error {
		if f.left--; f.left < 0 {
			return errMany
		}
		return fn(ino, name)
	})
	if errors.Is(err, errMany) {
		return nil
	}
	return err
}

// differs is compare up to the first difference that counts.
func (c *comparison) differs(a, b *File) bool {
	return !SameState(a, b) || slices.ContainsFunc(c.namesToCompare(a, b), func(name string) bool {
		isIgnored := strings.HasPrefix(name, meta.TempPrefix) || name == "index" && c.new.isRepository(b)
		return !isIgnored && c.differs(c.old.find(a, name), c.new.find(b, name))
	})
}

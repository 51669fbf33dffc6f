package tree

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// side is one of the versions in a diff or a merge.
type side struct {
	Space
	v   kv.View
	raw kv.View // of the whole group

	overlay *overlay
}

func (s Space) side(v kv.View) side {
	return side{Space: s, v: s.view(v), raw: v, overlay: newOverlay()}
}

// comparedFile is an inode of any type on one side. nil is a path that does not exist.
type comparedFile struct {
	inode
	xattrs string // all names and values, for comparison
	data   []byte // if Written is unwritten

	largeXattrs map[string]string // those that have records of their own
}

func (f *comparedFile) isDir() bool { return f != nil && f.IsDir() }

func (s side) file(ino meta.Ino) (*comparedFile, error) {
	if f := s.overlay.files[ino]; f != nil {
		return f, nil
	}
	if at, stored := s.locate(ino); stored != ino {
		f, err := at.file(stored)
		if err == nil {
			f.Original, f.Ino = f.id().ino, ino
		}
		return f, err
	}
	n, err := s.inode(s.v, ino)
	if err != nil {
		return nil, err
	}
	f := &comparedFile{inode: *n}
	if n.XattrSize == 0 {
		return f, nil
	}
	f.largeXattrs, err = s.largeXattrs(n)
	all := maps.Clone(f.largeXattrs)
	for _, a := range n.Small {
		all[a.Name] = string(a.Value)
	}
	f.xattrs = fmt.Sprintf("%q", all) // sorted by name
	return f, err
}

// largeXattrs returns the attributes that have records of their own.
func (s side) largeXattrs(n *inode) (map[string]string, error) {
	values, prefix := map[string]string{}, s.xattrKey(n.Ino, "")
	if n.XattrKeys == 0 {
		return values, nil
	}
	return values, scanPrefix(s.v, prefix, func(k, val []byte) error {
		var rec xattrRec
		err := decode(k, val, &rec)
		values[string(k[len(prefix):])] = string(rec.Value)
		return err
	})
}

// find returns the file of a name, or nil if there is none or dir is not a directory.
func (s side) find(dir *comparedFile, name string) (*comparedFile, error) {
	if !dir.isDir() {
		return nil, nil
	}
	ino, changed := s.overlay.names[dir.Ino][name]
	if !changed && !s.overlay.empty[dir.Ino] {
		at, stored := s.locate(dir.Ino)
		e, ok, err := at.entry(at.v, stored, name)
		if !ok || err != nil {
			return nil, err
		}
		ino = s.overlay.numberBeside(dir.Ino, e.Ino)
	}
	if ino == 0 {
		return nil, nil
	}
	return s.file(ino)
}

func (s side) eachEntry(dir meta.Ino, fn func(name string, ino meta.Ino) error) error {
	at, stored := s.locate(dir)
	changed := s.overlay.names[dir]
	err := scanPrefix(at.v, key(prefixEntry, uint64(at.Layer), uint64(stored)), func(k, val []byte) error {
		var e entry
		if _, ok := changed[entryName(k)]; ok || s.overlay.empty[dir] {
			return nil
		} else if err := decode(k, val, &e); err != nil {
			return err
		}
		return fn(entryName(k), s.overlay.numberBeside(dir, e.Ino))
	})
	for _, name := range slices.Sorted(maps.Keys(changed)) {
		if changed[name] != 0 && err == nil {
			err = fn(name, changed[name])
		}
	}
	return err
}

// list returns the names in dir, if it is a directory.
func (s side) list(dir *comparedFile) (names []string, err error) {
	if dir.isDir() {
		err = s.eachEntry(dir.Ino, func(name string, _ meta.Ino) error {
			names = append(names, name)
			return nil
		})
	}
	return names, err
}

// sameContent compares types, link targets, devices, and the bytes of files by their stamps.
func sameContent(a, b *inode) bool {
	if a.Mode&meta.ModeType != b.Mode&meta.ModeType || a.Target != b.Target || a.Rdev != b.Rdev {
		return false
	}
	return !a.IsRegular() || a.Size == b.Size && (a.Size == 0 || a.content() == b.content())
}

// sameState compares all that a diff reports: not times, links or the entries of a directory.
func sameState(a, b *comparedFile) bool {
	if a == nil || b == nil {
		return a == b
	}
	return sameAttributes(a, b) && sameContent(&a.inode, &b.inode)
}

// identical is sameState with times and hard links.
func identical(a, b *comparedFile) bool {
	return sameState(a, b) && (a == nil || a.Atime == b.Atime && a.Mtime == b.Mtime && a.Ctime == b.Ctime &&
		(a.IsDir() || a.Nlink == b.Nlink && (a.Nlink == 1 || a.Ino == b.Ino)))
}

// pathDiff is a path at or below which two sides are not identical.
type pathDiff struct {
	name     string
	old, new *comparedFile
	children []*pathDiff // by name
}

// any reports whether match holds for the difference or one below it. d may be nil.
func (d *pathDiff) any(match func(*pathDiff) bool) bool {
	return d != nil && (match(d) || slices.ContainsFunc(d.children, func(c *pathDiff) bool { return c.any(match) }))
}

// walk visits the difference, which is at path, and all below it.
func (d *pathDiff) walk(path string, visit func(string, *pathDiff)) {
	visit(path, d)
	for _, child := range d.children {
		child.walk(path+"/"+child.name, visit)
	}
}

func (d *pathDiff) changesState() bool { return !sameState(d.old, d.new) }

func (d *pathDiff) addsOrModifies() bool { return d.new != nil && d.changesState() }

// pathBudget counts the paths of one diff or merge.
type pathBudget int

func (b *pathBudget) spend() error {
	if *b >= meta.MaxChangedPaths {
		return errs.E("", errs.TooBig, fmt.Sprintf("more than %d paths differ", meta.MaxChangedPaths), nil).
			WithHint("fork or mount the version that you need instead")
	}
	*b++
	return nil
}

// comparison compares two sides by path.
type comparison struct {
	old, new side
	// suspects has the names that may differ in each directory that has the same number on
	// both sides. If it is nil, all may.
	suspects map[meta.Ino][]string
	budget   pathBudget
}

// compareAt compares two versions of a family at a path. It returns nil if they are identical.
func compareAt(old, new side, path []string) (*pathDiff, error) {
	a, oldErr := old.file(meta.RootIno)
	b, newErr := new.file(meta.RootIno)
	for i := 0; i < len(path) && cmp.Or(oldErr, newErr) == nil; i++ {
		a, oldErr = old.find(a, path[i])
		b, newErr = new.find(b, path[i])
	}
	if err := cmp.Or(oldErr, newErr); err != nil {
		return nil, err
	}
	if a == nil && b == nil {
		return nil, errs.E("", errs.NotExist, "the path exists in neither version", nil).WithHint("give it from the root of the drive")
	}
	if old.Layer == new.Layer && old.Pin == new.Pin && old.overlay.names == nil && new.overlay.names == nil && len(old.overlay.files) == 0 {
		return nil, nil
	}
	c := &comparison{old: old, new: new, suspects: map[meta.Ino][]string{}}
	if err := c.findSuspects(); err != nil {
		return nil, err
	}
	return c.compare("", a, b)
}

// findSuspects collects the changed entries, and the names from the root to each changed inode.
func (c *comparison) findSuspects() error {
	seen := map[meta.Ino]bool{meta.RootIno: true}
	search := map[meta.Ino]bool{} // directories that have a name of a changed inode somewhere
	var climb func(meta.Ino) error
	climb = func(ino meta.Ino) error {
		if seen[ino] {
			return nil
		}
		seen[ino] = true
		n, err := c.new.inode(c.new.v, ino)
		if errs.Is(err, errs.Stale) {
			return nil
		} else if err != nil {
			return err
		}
		name, nameErr := c.new.hintedName(c.new.v, n)
		parents, err := c.new.parents(c.new.v, n)
		for dir := range parents { // the order does not matter
			if name == "" {
				search[dir] = true
			} else {
				c.suspects[dir] = append(c.suspects[dir], name)
			}
			err = cmp.Or(err, climb(dir))
		}
		return cmp.Or(nameErr, err)
	}
	for _, o := range []*overlay{c.old.overlay, c.new.overlay} {
		for dir, names := range o.names { // the order does not matter
			c.suspects[dir] = slices.AppendSeq(c.suspects[dir], maps.Keys(names))
			if err := climb(dir); err != nil {
				return err
			}
		}
	}
	var err error
	for _, prefix := range []byte{prefixEntry, prefixInode, prefixXattr} {
		err = cmp.Or(err, layers.Changes(layered(c.old.v), layered(c.new.v), prefix, func(k []byte) error {
			ino := meta.Ino(keyInt(k, 1))
			if prefix == prefixEntry {
				c.suspects[ino] = append(c.suspects[ino], entryName(k))
			}
			return climb(ino)
		}))
	}
	for _, dir := range slices.Sorted(maps.Keys(search)) {
		err = cmp.Or(err, c.new.eachEntry(dir, func(name string, ino meta.Ino) error {
			if seen[ino] {
				c.suspects[dir] = append(c.suspects[dir], name)
			}
			return nil
		}))
	}
	return err
}

func (c *comparison) compare(name string, a, b *comparedFile) (*pathDiff, error) {
	names, err := c.namesToCompare(a, b)
	if err != nil {
		return nil, err
	}
	d := &pathDiff{name: name, old: a, new: b}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		old, oldErr := c.old.find(a, name)
		new, newErr := c.new.find(b, name)
		if err := cmp.Or(oldErr, newErr); err != nil {
			return nil, err
		}
		child, err := c.compare(name, old, new)
		if err != nil {
			return nil, err
		}
		if child != nil {
			d.children = append(d.children, child)
		}
	}
	if len(d.children) == 0 && identical(a, b) {
		return nil, nil
	}
	return d, c.budget.spend()
}

func (c *comparison) namesToCompare(a, b *comparedFile) ([]string, error) {
	if c.suspects != nil && a.isDir() && b.isDir() && a.Ino == b.Ino {
		return c.suspects[a.Ino], nil
	}
	old, oldErr := c.old.list(a)
	new, newErr := c.new.list(b)
	return append(old, new...), cmp.Or(oldErr, newErr)
}

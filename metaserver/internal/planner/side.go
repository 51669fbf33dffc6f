package planner

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// Family reads the versions of a drive and its forks from one view of the store. Package tree implements it.
type Family interface {
	Open(layers.Point) Version
	// EachChange calls fn for each inode that may differ between two versions, in no order and
	// perhaps repeatedly. If an entry of a directory may differ, name is that entry, and otherwise "".
	EachChange(old, new layers.Point, fn func(ino meta.Ino, name string) error) error
	// ChangedRanges returns the parts in which two stored files of one size may differ, in order. It reads no data.
	ChangedRanges(ours layers.Point, a *record.Inode, theirs layers.Point, b *record.Inode) ([]Range, error)
}

// Range is the bytes of a file from From to below To.
type Range struct{ From, To uint64 }

// Version reads the records of a live drive or of a pin.
type Version interface {
	// Inode returns errs.Stale if there is no such inode.
	Inode(ino meta.Ino) (*record.Inode, error)
	// LargeXattrs returns the extended attributes that have records of their own.
	LargeXattrs(n *record.Inode) (map[string]string, error)
	// Lookup returns 0 if the directory has no such name.
	Lookup(dir meta.Ino, name string) (meta.Ino, error)
	EachEntry(dir meta.Ino, fn func(name string, ino meta.Ino) error) error
	// Parents counts the names of an inode by directory.
	Parents(n *record.Inode) (Links, error)
	// HintedName returns the name of n in n.Parent, or "" if finding it needs a scan of that directory.
	HintedName(n *record.Inode) (string, error)
	// Name is HintedName, and scans the directory if necessary.
	Name(n *record.Inode) (string, error)
	// DirPath returns the path of a directory, which is "" for the root.
	DirPath(dir meta.Ino) (string, error)
	ReadMap(*meta.ReadMap) (*meta.MapResult, error)
}

// store is shared by all sides of one plan or diff, and keeps the first error of any stage.
type store struct {
	family Family
	err    error
}

func (st *store) fail(err error) { st.err = cmp.Or(st.err, err) }

func (st *store) failed() bool { return st.err != nil }

// side is one of the trees in a diff or a merge: a stored version, changed by an overlay.
// Copies of a side share the overlay.
type side struct {
	layers.Point
	version Version
	overlay *overlay
	store   *store
}

func (st *store) side(at layers.Point) side { return side{at, st.family.Open(at), newOverlay(), st} }

// load returns the file with a number, which the caller must not change. A file of another version keeps its identity, but its Ino is the number.
func (s side) load(number meta.Ino) (*File, error) {
	if f := s.overlay.files[number]; f != nil {
		return f, nil
	}
	if f := s.overlay.stored.Get(number); f != nil {
		return f, nil
	}
	f, err := s.read(number)
	if err == nil {
		s.overlay.stored.Set(number, f)
	}
	return f, err
}

func (s side) read(number meta.Ino) (*File, error) {
	_, version, ino := s.locate(number)
	n, err := version.Inode(ino)
	if err != nil {
		return nil, err
	}
	f := &File{Inode: *n}
	if ino != number {
		f.Original, f.Ino = f.id().ino, number
	}
	if n.XattrSize == 0 {
		return f, nil
	}
	f.LargeXattrs, err = version.LargeXattrs(n)
	all := maps.Clone(f.LargeXattrs)
	for _, a := range n.Small {
		all[a.Name] = string(a.Value)
	}
	f.AllXattrs = fmt.Sprintf("%q", all) // fmt sorts a map by key
	return f, err
}

// file returns a file that must exist. After an error it returns a File without a type, never nil.
func (s side) file(number meta.Ino) *File {
	f, err := s.load(number)
	if err != nil {
		s.store.fail(err)
		return new(File)
	}
	return f
}

// fileIfExists returns nil if the side has no such inode. It may return an orphan.
func (s side) fileIfExists(number meta.Ino) *File {
	f, err := s.load(number)
	if !errs.Is(err, errs.Stale) {
		s.store.fail(err)
	}
	return f
}

func (s side) root() *File { return s.file(meta.RootIno) }

// find returns the file of a name. It returns nil if there is none, or if dir is nil or no directory.
func (s side) find(dir *File, name string) *File {
	if !dir.isDir() || s.store.failed() {
		return nil
	}
	number, changed := s.overlay.names[dir.Ino][name]
	if !changed && !s.overlay.empty[dir.Ino] {
		_, version, storedDir := s.locate(dir.Ino)
		ino, err := version.Lookup(storedDir, name)
		if ino == 0 || err != nil {
			s.store.fail(err)
			return nil
		}
		number = s.overlay.numberBeside(dir.Ino, ino)
	}
	if number == 0 {
		return nil
	}
	return s.file(number)
}

// has returns a test for the names in dir, as the packages gitmerge and fileunit take it.
func (s side) has(dir *File) func(name string) bool {
	return func(name string) bool { return s.find(dir, name) != nil }
}

// eachEntry visits the stored entries of a directory in the order of their keys, and then the entries of the overlay.
func (s side) eachEntry(dir meta.Ino, fn func(name string, number meta.Ino)) {
	changed := s.overlay.names[dir]
	if !s.overlay.empty[dir] && !s.store.failed() {
		_, version, storedDir := s.locate(dir)
		s.store.fail(version.EachEntry(storedDir, func(name string, ino meta.Ino) error {
			if _, overlaid := changed[name]; !overlaid {
				fn(name, s.overlay.numberBeside(dir, ino))
			}
			return s.store.err
		}))
	}
	for _, name := range slices.Sorted(maps.Keys(changed)) {
		if changed[name] != 0 && !s.store.failed() {
			fn(name, changed[name])
		}
	}
}

// eachChild visits the files in dir, if dir is a directory.
func (s side) eachChild(dir *File, fn func(name string, child *File)) {
	if dir.isDir() {
		s.eachEntry(dir.Ino, func(name string, number meta.Ino) { fn(name, s.file(number)) })
	}
}

// list returns the names in dir, if dir is a directory.
func (s side) list(dir *File) (names []string) {
	if dir.isDir() {
		s.eachEntry(dir.Ino, func(name string, _ meta.Ino) { names = append(names, name) })
	}
	return names
}

// sortedNames sorts a list in place, and removes duplicates.
func sortedNames(names []string) []string {
	slices.Sort(names)
	return slices.Compact(names)
}

// Within reports whether path is dir or lies below dir.
func Within(path, dir string) bool {
	return dir == "/" || path == dir || strings.HasPrefix(path, dir+"/")
}

// pathCache converts between the paths and the files of a side, and reads each directory once.
// The path of the root is "", and other paths are like "/a/b".
type pathCache struct {
	side  side
	files map[string]*File
	paths map[meta.Ino][]string              // of directories
	names map[meta.Ino]map[meta.Ino][]string // by directory, and then by file
}

func newPathCache(s side) *pathCache {
	return &pathCache{s, map[string]*File{}, map[meta.Ino][]string{meta.RootIno: {""}}, map[meta.Ino]map[meta.Ino][]string{}}
}

// resolve returns the file at a path, or nil.
func (c *pathCache) resolve(p string) *File {
	f, known := c.files[p]
	if known {
		return f
	}
	if p == "" {
		f = c.side.root()
	} else {
		dir, name := path.Split(p)
		f = c.side.find(c.resolve(dir[:len(dir)-1]), name)
	}
	c.files[p] = f
	return f
}

// pathsOf returns all paths of a stored inode, in any order.
func (c *pathCache) pathsOf(ino meta.Ino) (paths []string) {
	if paths, known := c.paths[ino]; known {
		return paths
	}
	n, err := c.side.version.Inode(ino)
	if err != nil {
		c.side.store.fail(err)
		return nil
	}
	parents, err := c.side.version.Parents(n)
	c.side.store.fail(err)
	for _, link := range parents {
		for _, prefix := range c.pathsOf(link.Dir) {
			for _, name := range c.namesIn(link.Dir)[ino] {
				paths = append(paths, prefix+"/"+name)
			}
		}
	}
	if n.IsDir() {
		c.paths[ino] = paths
	}
	return paths
}

func (c *pathCache) namesIn(dir meta.Ino) map[meta.Ino][]string {
	names := c.names[dir]
	if names == nil {
		names = map[meta.Ino][]string{}
		c.side.eachEntry(dir, func(name string, ino meta.Ino) { names[ino] = append(names[ino], name) })
		c.names[dir] = names
	}
	return names
}

package tree

import (
	"cmp"
	"fmt"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/rules"
)

// Check verifies the invariants of DESIGN.md on the whole layer and reports
// each violation, in a fixed order. It holds one small entry per inode in
// memory: it is for tests, not for the apply path.
func (s Space) Check(v kv.View, report func(problem string)) error {
	return s.CheckUsing(v, sortInMemory, func(_ meta.Ino, problem string) { report(problem) })
}

// CheckUsing is Check in constant memory, apart from what sort needs. A problem's
// inode is 0 if it concerns none.
func (s Space) CheckUsing(v kv.View, sort Sort, report func(ino meta.Ino, problem string)) error {
	v = s.view(v)
	c := &checker{Space: s, v: v, report: report, reachable: map[meta.Ino]bool{}}
	err := sort.join(func(add func([]byte)) error {
		return cmp.Or(c.entries(add), c.parents(add), c.orphans(add), c.xattrs(add))
	}, c.inodes)
	if err == nil {
		err = sort.join(c.owners, c.extents)
	}
	return cmp.Or(err, c.failed)
}

// A reference to an inode is key(0, ino, kind, values...).
const (
	refName    = iota // directory, type
	refEntries        // entries of the directory, subdirectories among them
	refParent         // links counted in a K| record
	refOrphan
	refXattr
)

// maxReachable bounds the cache of directories that are known to be below the root.
const maxReachable = 1 << 14

// checked is an inode and a summary of the references to it.
type checked struct {
	inode
	names    uint32 // entries that name it
	parent   meta.Ino
	children uint64
	subdirs  uint32
	counted  uint32 // links according to K|
	keys     uint32 // A| records
	orphan   bool
}

type checker struct {
	Space
	v         kv.View
	report    func(meta.Ino, string)
	reachable map[meta.Ino]bool
	failed    error // of a lookup; nothing is reported after it
}

func (c *checker) problem(ino meta.Ino, format string, args ...any) {
	if c.failed == nil {
		c.report(ino, fmt.Sprintf(format, args...))
	}
}

func (c *checker) has(k []byte) bool {
	_, ok, err := c.v.Get(k)
	c.failed = cmp.Or(c.failed, err)
	return ok
}

// each calls fn for the layer's records under a prefix.
func (c *checker) each(prefix byte, fn func(k, val []byte) error) error {
	return scanPrefix(c.v, key(prefix, uint64(c.Layer)), func(k, val []byte) error { return cmp.Or(fn(k, val), c.failed) })
}

func (c *checker) entries(add func([]byte)) error {
	var dir, entries, subdirs uint64
	endDirectory := func() {
		if entries > 0 {
			add(key(0, dir, refEntries, entries, subdirs))
		}
		entries, subdirs = 0, 0
	}
	defer endDirectory()
	var e entry
	return c.each(prefixEntry, func(k, val []byte) error {
		if err := decode(k, val, &e); err != nil {
			return err
		}
		if keyInt(k, 1) != dir {
			endDirectory()
			dir = keyInt(k, 1)
		}
		if name := string(k[25:]); rules.CheckName(name) != nil || meta.NameCookie(name) != keyInt(k, 2) {
			c.problem(meta.Ino(dir), "entry %q of directory %d is under a wrong key", name, dir)
		}
		entries++
		if e.Type == meta.ModeDir {
			subdirs++
		}
		add(key(0, uint64(e.Ino), refName, dir, uint64(e.Type)))
		return nil
	})
}

func (c *checker) parents(add func([]byte)) error {
	return c.each(prefixParent, func(k, val []byte) error {
		var links count
		if err := decode(k, val, &links); err != nil {
			return err
		}
		ino, parent := meta.Ino(keyInt(k, 1)), meta.Ino(keyInt(k, 2))
		if c.has(c.inodeKey(parent)) {
			add(key(0, uint64(ino), refParent, uint64(links.N)))
		} else {
			c.problem(ino, "inode %d has counted links in directory %d, which does not exist", ino, parent)
		}
		return nil
	})
}

func (c *checker) orphans(add func([]byte)) error {
	return c.each(prefixOrphan, func(k, val []byte) error {
		var o orphan
		if err := decode(k, val, &o); err != nil {
			return err
		}
		ino := meta.Ino(keyInt(k, 1))
		add(key(0, uint64(ino), refOrphan))
		if sharing, err := layered(c.v).SharingOf(k); err != nil || c.Pin != 0 || sharing == layers.Inherited {
			return err // it belongs to sessions of another time or drive
		}
		if o.Resolved && len(o.Pins) == 0 || !o.Resolved && len(o.of(ino).Pins) > 0 {
			c.problem(ino, "orphan %d: resolved %v with %d pins", ino, o.Resolved, len(o.Pins))
		}
		if listed := c.has(c.unresolvedKey(o.Since, ino)); listed == o.Resolved {
			c.problem(ino, "orphan %d: resolved %v, on the list of unresolved ones %v", ino, o.Resolved, listed)
		}
		for _, session := range o.Pins {
			if !c.has(c.pinKey(session, ino)) {
				c.problem(ino, "orphan %d: no index record for session %d", ino, session)
			}
		}
		return nil
	})
}

func (c *checker) xattrs(add func([]byte)) error {
	return c.each(prefixXattr, func(k, val []byte) error {
		add(key(0, keyInt(k, 1), refXattr))
		return decode(k, val, &xattrRec{})
	})
}

// inodes compares each inode with the references to it, and the counters with all.
func (c *checker) inodes(refs *cursor) error {
	var want, have counters
	var n checked
	if _, err := get(c.v, c.counterKey(), &have); err != nil {
		return err
	}
	quotas, quotaUse := c.quotaFinder(c.v), quotaSums{}
	err := c.each(prefixInode, func(k, val []byte) error {
		n = checked{}
		if err := decode(k, val, &n.inode); err != nil {
			return err
		}
		n.Ino = meta.Ino(keyInt(k, 1))
		want.Files++
		want.Bytes += n.Bytes
		if have.DirQuotas > 0 {
			quotaUse.add(quotas.of(positionOf(&n.inode), nil), positionOf(&n.inode).use)
		}
		if err := refs.advance(key(0, uint64(n.Ino)), c.dangling, func(ref []byte) error { return c.reference(&n, ref) }); err != nil {
			return err
		}
		c.links(&n)
		if n.XattrKeys != n.keys {
			c.problem(n.Ino, "inode %d: %d attribute records, want %d", n.Ino, n.XattrKeys, n.keys)
		}
		if n.Trim.To != 0 && !c.has(c.gcKey(gcTrim, uint64(n.Ino))) {
			c.problem(n.Ino, "inode %d: its trim is not queued", n.Ino)
		}
		return nil
	})
	if err == nil {
		err = refs.finish(c.dangling)
	}
	if err == nil {
		err = c.dirQuotas(quotas, quotaUse, have.DirQuotas)
	}
	if err == nil && (have.Files != want.Files || have.Bytes != want.Bytes) {
		c.problem(0, "counters: %d files, want %d; %d bytes, want %d", have.Files, want.Files, have.Bytes, want.Bytes)
	}
	return err
}

// reference adds a reference to the summary of its inode.
func (c *checker) reference(n *checked, ref []byte) error {
	switch keyInt(ref, 1) {
	case refName:
		n.names++
		n.parent = meta.Ino(keyInt(ref, 2))
		if kind := uint32(keyInt(ref, 3)); kind != n.Mode&meta.ModeType {
			c.problem(n.Ino, "an entry of directory %d has type %o, inode %d %o", n.parent, kind, n.Ino, n.Mode)
		}
	case refEntries:
		n.children, n.subdirs = keyInt(ref, 2), uint32(keyInt(ref, 3))
		if !n.IsDir() {
			c.problem(n.Ino, "inode %d has %d entries, but is not a directory", n.Ino, n.children)
		}
	case refParent:
		n.counted += uint32(keyInt(ref, 2))
		if n.IsDir() || n.Nlink < 2 {
			c.problem(n.Ino, "inode %d has counted parents without reason", n.Ino)
		}
	case refOrphan: // sorted after the names
		if n.orphan = n.names == 0; !n.orphan {
			c.problem(n.Ino, "orphan %d has a name", n.Ino)
		}
	case refXattr:
		n.keys++
	}
	return c.failed
}

// dangling reports a reference to an inode that does not exist.
func (c *checker) dangling(ref []byte) error {
	switch ino := meta.Ino(keyInt(ref, 0)); keyInt(ref, 1) {
	case refName:
		c.problem(ino, "inode %d has a name in directory %d, but does not exist", ino, keyInt(ref, 2))
	case refEntries:
		c.problem(ino, "directory %d has %d entries, but does not exist", ino, keyInt(ref, 2))
	case refParent:
		c.problem(ino, "inode %d has counted parents, but does not exist", ino)
	case refOrphan:
		c.problem(ino, "orphan %d does not exist", ino)
	case refXattr:
		if !c.has(c.gcKey(gcXattrs, uint64(ino))) {
			c.problem(ino, "attribute of inode %d, which does not exist", ino)
		}
	}
	return c.failed
}

// links checks what is known of an inode's names.
func (c *checker) links(n *checked) {
	if n.IsDir() {
		want := 2 + n.subdirs
		if n.orphan {
			want = 0
		}
		if n.Nlink != want || n.Size != n.children {
			c.problem(n.Ino, "directory %d: %d links, want %d; %d entries, want %d", n.Ino, n.Nlink, want, n.Size, n.children)
		}
		if n.names != 1 && !n.orphan && n.Ino != meta.RootIno || n.names > 1 {
			c.problem(n.Ino, "directory %d has %d names", n.Ino, n.names)
		}
		if n.Ino != meta.RootIno && n.Parent != n.parent {
			c.problem(n.Ino, "directory %d: parent %d, want %d", n.Ino, n.Parent, n.parent)
		}
		if c.inRing(n) {
			c.problem(n.Ino, "directory %d cannot be reached from the root", n.Ino)
		}
		return
	}
	if n.Nlink != n.names || (n.names == 0) != n.orphan {
		c.problem(n.Ino, "inode %d: %d links, %d names, orphan %v", n.Ino, n.Nlink, n.names, n.orphan)
	}
	switch {
	case n.names > 1 && (n.Parent != 0 || n.counted != n.names):
		c.problem(n.Ino, "inode %d: parent %d, %d counted links of %d", n.Ino, n.Parent, n.counted, n.names)
	case n.names <= 1 && n.Parent != n.parent:
		c.problem(n.Ino, "inode %d: parent %d, want %d", n.Ino, n.Parent, n.parent)
	}
}

// inRing reports whether the parents of a directory never lead to the root.
func (c *checker) inRing(dir *checked) bool {
	mark, at := dir.Ino, dir.Parent
	for steps := 1; at != meta.RootIno && !c.reachable[at]; steps++ {
		if at == mark {
			return true
		}
		var n inode
		ok, err := get(c.v, c.inodeKey(at), &n)
		c.failed = cmp.Or(c.failed, err)
		if !ok || err != nil {
			return false // reported with its entries
		}
		if steps&(steps-1) == 0 { // Brent's cycle detection
			mark = at
		}
		at = n.Parent
	}
	if len(c.reachable) >= maxReachable {
		clear(c.reachable)
	}
	c.reachable[dir.Ino], c.reachable[dir.Parent] = true, true
	return false
}

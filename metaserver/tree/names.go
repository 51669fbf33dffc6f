package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// maxSiblings bounds the names that one search for the name of an inode reads.
const maxSiblings = 1 << 20

// ParentOf returns a directory that holds a name of ino; 0: none does, because
// it is gone or an orphan.
func (s Space) ParentOf(v kv.View, ino meta.Ino) (meta.Ino, error) {
	v = s.view(v)
	n, err := s.inode(v, ino)
	if errs.Is(err, errs.Stale) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	if n.Parent != 0 || n.Nlink == 0 {
		return n.Parent, nil
	}
	var dir meta.Ino
	lo := key(prefixParent, uint64(s.Layer), uint64(ino))
	err = v.Scan(lo, kv.PrefixEnd(lo), func(k, _ []byte) bool {
		dir = meta.Ino(keyInt(k, 2))
		return false
	})
	return dir, err
}

// LinkParents returns the directories that hold a file with several names, and nothing for any other inode.
func (s Space) LinkParents(v kv.View, ino meta.Ino) ([]meta.Ino, error) {
	return s.linkParents(s.view(v), &inode{Attr: meta.Attr{Ino: ino}})
}

// Names shows the names in dir with their inodes to fn, in no useful order, until
// fn returns false, or after a million.
func (s Space) Names(v kv.View, dir meta.Ino, fn func(name string, ino meta.Ino) bool) error {
	v = s.view(v)
	lo := key(prefixEntry, uint64(s.Layer), uint64(dir))
	seen := 0
	return scanRecords(v, lo, kv.PrefixEnd(lo), func(k []byte, e *entry) bool {
		seen++
		return fn(string(k[len(lo)+8:]), e.Ino) && seen < maxSiblings
	})
}

// nameHintShift leaves 21 bits of a cookie, which take three bytes of an inode's record.
const nameHintShift = 42

// nameHint narrows the search for an inode's name to a few entries of its directory.
func nameHint(name string) uint32 { return uint32(meta.NameCookie(name) >> nameHintShift) }

// hintedName returns the name of n in n.Parent, or "" if its hint does not lead there.
func (s Space) hintedName(v kv.View, n *inode) (name string, err error) {
	at := func(hint uint32) []byte {
		return key(prefixEntry, uint64(s.Layer), uint64(n.Parent), uint64(hint)<<nameHintShift)
	}
	err = scanRecords(v, at(n.NameHint), at(n.NameHint+1), func(k []byte, e *entry) bool {
		if e.Ino == n.Ino {
			name = entryName(k)
		}
		return name == ""
	})
	return name, err
}

// searchName scans dir for a name of ino. It returns "" if it finds none.
func (s Space) searchName(v kv.View, dir, ino meta.Ino) (name string, err error) {
	err = s.Names(v, dir, func(candidate string, found meta.Ino) bool {
		if found == ino {
			name = candidate
		}
		return name == ""
	})
	return name, err
}

package tree

import (
	"bytes"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/inomap"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/planner"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// planReads is the read set of a plan in its target. A plan is a function of what it reads, so it
// still holds after writes to other keys. For example, a merge adds /node_modules while a mount appends to
// /log/server. The plan has never looked into /log, so the leader need not plan again.
type planReads struct {
	target layers.Point
	ended  bool // the plan is decided. Its patch is built again in any case, so later reads do not count

	everything bool // the plan has listed the target's changes
	inodes     inomap.Map[bool]
	dirs       map[meta.Ino]*inode // those of the inodes that are directories
	listed     map[meta.Ino]bool   // directories
	names      []uint64            // hashes of the names that were looked up
}

func newPlanReads(target layers.Point) *planReads {
	return &planReads{target: target, dirs: map[meta.Ino]*inode{}, listed: map[meta.Ino]bool{}}
}

// covers reports whether reads of a version must be noted. r may be nil.
func (r *planReads) covers(at layers.Point) bool { return r != nil && !r.ended && at == r.target }

// hashOfName may give two names the same hash, which at worst costs a new plan.
func hashOfName(dir meta.Ino, name string) uint64 { return meta.NameCookie(name) + uint64(dir) }

// holdAfter reports whether the plan would read the same after writes to some of the PlannedKeys. now is the target after these writes.
func (r *planReads) holdAfter(written []string, now *version) bool {
	names := map[uint64]bool{}
	for _, text := range written {
		k := []byte(text)
		ino := meta.Ino(keyInt(k, 1))
		old, wasRead := r.dirs[ino], r.inodes.Get(ino)
		switch {
		case r.everything || meta.LayerID(keyInt(k, 0)) != r.target.Layer:
			return false
		case k[0] == prefixEntry && r.listed[ino]:
			return false
		case k[0] == prefixEntry:
			names[hashOfName(ino, entryName(k))] = true
		case wasRead && (k[0] != prefixInode || old == nil || !onlyEntriesChanged(*old, now)):
			return false
		}
	}
	return !slices.ContainsFunc(r.names, func(hash uint64) bool { return names[hash] })
}

// onlyEntriesChanged reports whether a directory differs only in the fields that follow from its entries, and in
// its times. No decision depends on these fields, except in a rollback, which depends on everything.
func onlyEntriesChanged(old inode, now *version) bool {
	n, err := now.Inode(old.Ino)
	if err != nil || n.Nlink == 0 {
		return false
	}
	old.Size, old.Nlink, old.DataVersion, old.Group, old.NextSlot = n.Size, n.Nlink, n.DataVersion, n.Group, n.NextSlot
	old.Atime, old.Mtime, old.Ctime = n.Atime, n.Mtime, n.Ctime
	return bytes.Equal(encode(&old), encode(n))
}

// notedVersion implements planner.Version for the target, and notes what is read. It does not embed
// the version, so that a new method of the interface cannot be forgotten here.
type notedVersion struct {
	version *version
	reads   *planReads
}

func (v notedVersion) Inode(ino meta.Ino) (*record.Inode, error) {
	n, err := v.version.Inode(ino)
	if r := v.reads; !r.ended && (err == nil || errs.Is(err, errs.Stale)) {
		r.inodes.Set(ino, true)
		if err == nil && n.IsDir() {
			r.dirs[ino] = n
		}
	}
	return n, err
}

func (v notedVersion) Lookup(dir meta.Ino, name string) (meta.Ino, error) {
	v.noteName(dir, name)
	return v.version.Lookup(dir, name)
}

// noteName notes all names of the directory if name is "".
func (v notedVersion) noteName(dir meta.Ino, name string) {
	if r := v.reads; !r.ended && name == "" {
		r.listed[dir] = true
	} else if !r.ended {
		r.names = append(r.names, hashOfName(dir, name))
	}
}

func (v notedVersion) EachEntry(dir meta.Ino, fn func(name string, ino meta.Ino) error) error {
	v.noteName(dir, "")
	return v.version.EachEntry(dir, fn)
}

func (v notedVersion) HintedName(n *record.Inode) (string, error) {
	name, err := v.version.HintedName(n)
	v.noteName(n.Parent, name)
	return name, err
}

func (v notedVersion) Name(n *record.Inode) (string, error) {
	name, err := v.version.Name(n)
	v.noteName(n.Parent, name)
	return name, err
}

func (v notedVersion) DirPath(dir meta.Ino) (string, error) {
	for at, seen := dir, map[meta.Ino]bool{0: true, meta.RootIno: true}; !seen[at]; {
		n, err := v.Inode(at)
		if err == nil {
			_, err = v.Name(n)
		}
		if err != nil {
			break // the version decides what that means for the path
		}
		seen[at], at = true, n.Parent
	}
	return v.version.DirPath(dir)
}

// The remaining methods read the records of an inode that Inode has noted.

func (v notedVersion) LargeXattrs(n *record.Inode) (map[string]string, error) {
	return v.version.LargeXattrs(n)
}

func (v notedVersion) Parents(n *record.Inode) (planner.Links, error) { return v.version.Parents(n) }

func (v notedVersion) ReadMap(op *meta.ReadMap) (*meta.MapResult, error) {
	return v.version.ReadMap(op)
}

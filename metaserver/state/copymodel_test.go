package state

import (
	"fmt"
	"hash/crc32"
	"maps"
	"path"
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

// directoryCopy is the model of a drive or snapshot: its files by path. Hard links share a pointer.
type directoryCopy map[string]*copiedFile

type copiedFile struct {
	mode   uint32
	data   string // or the target of a link
	xattr  string
	writer int // numbers the last write; 0 if the file is empty

	// These two are taken from the drive.
	ino  meta.Ino
	born int64 // identifies the file and its copies
}

func (f *copiedFile) isDir() bool { return f != nil && f.mode&meta.ModeType == meta.ModeDir }

func (f *copiedFile) equal(g *copiedFile) bool {
	return f == g || f != nil && g != nil && f.mode == g.mode && f.data == g.data && f.xattr == g.xattr && f.writer == g.writer
}

func (f *copiedFile) isVersionOf(g *copiedFile) bool { return f != nil && g != nil && f.born == g.born }

func (f *copiedFile) String() string {
	return fmt.Sprintf("mode %o, %d bytes, checksum %x", f.mode, len(f.data), crc32.ChecksumIEEE([]byte(f.data+"|"+f.xattr)))
}

func (f *copiedFile) resize(size, writer int) {
	f.data, f.writer = (f.data + strings.Repeat("\x00", max(0, size-len(f.data))))[:size], writer
	if size == 0 {
		f.writer = 0
	}
}

func (f *copiedFile) write(off int, data string, writer int) {
	f.resize(max(len(f.data), off+len(data)), writer)
	f.data = f.data[:off] + data + f.data[off+len(data):]
}

func (c directoryCopy) paths() []string { return slices.Sorted(maps.Keys(c)) }

func (c directoryCopy) clone() directoryCopy {
	out, copies := directoryCopy{}, map[*copiedFile]*copiedFile{}
	for p, f := range c {
		if copies[f] == nil {
			copies[f] = new(copiedFile)
			*copies[f] = *f
		}
		out[p] = copies[f]
	}
	return out
}

func (c directoryCopy) subtree(top string) directoryCopy {
	out := maps.Clone(c)
	maps.DeleteFunc(out, func(p string, _ *copiedFile) bool { return p != top && !strings.HasPrefix(p, top+"/") })
	return out
}

func (c directoryCopy) remove(top string) (removed directoryCopy) {
	removed = c.subtree(top)
	maps.DeleteFunc(c, func(p string, _ *copiedFile) bool { return removed[p] != nil })
	return removed
}

func (c directoryCopy) rename(from, to string) {
	if c[from] != c[to] {
		for p, f := range c.remove(from) {
			c[to+p[len(from):]] = f
		}
	}
}

// diff lists the differences to another copy, without renames.
func (c directoryCopy) diff(to directoryCopy) map[string]meta.DiffKind {
	kinds := map[string]meta.DiffKind{}
	for _, p := range slices.Concat(c.paths(), to.paths()) {
		switch {
		case c[p] == nil:
			kinds[p] = meta.DiffAdded
		case to[p] == nil:
			kinds[p] = meta.DiffRemoved
		case !c[p].equal(to[p]):
			kinds[p] = meta.DiffModified
		}
	}
	return kinds
}

// isPartOf reports whether c is not empty, and can be made from other by removals.
func (c directoryCopy) isPartOf(other directoryCopy) bool {
	return len(c) > 0 && !slices.ContainsFunc(c.paths(), func(p string) bool { return !c[p].equal(other[p]) })
}

// mergeCopies is the three-way merge of plain directories.
func mergeCopies(base, ours, theirs directoryCopy, prefer meta.MergeSide) (result directoryCopy, conflicts []string) {
	result = maps.Clone(ours)
	conflicted := map[*copiedFile]bool{}
	conflict := func(p string) bool {
		conflicts, conflicted[ours[p]] = append(conflicts, p), true
		return prefer == meta.MergeTheirs
	}
	for _, p := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(ours.paths(), theirs.paths())))) {
		b, o, t := base.subtree(p), ours.subtree(p), theirs.subtree(p)
		relinked := ours.isLinked(o[p]) && !o[p].isVersionOf(b[p]) && !o[p].isVersionOf(t[p])
		switch {
		case !ours[path.Dir(p)].isDir() || !theirs[path.Dir(p)].isDir(): // decided further up
		case o[p].isDir() && t[p].isDir():
			if !t[p].equal(b[p]) && !t[p].equal(o[p]) && (o[p].equal(b[p]) || conflict(p)) {
				result[p] = t[p]
			}
		case len(b.diff(t)) == 0, t.isPartOf(b):
			if t[p] != nil && o[p].equal(t[p]) && (!t[p].isVersionOf(b[p]) || t[p].ino != b[p].ino && theirs.isLinked(t[p])) && !relinked {
				result[p] = t[p]
			}
		case len(o.diff(t)) == 0:
			if theirs.isLinked(t[p]) && !o[p].isVersionOf(t[p]) && (!relinked || conflict(p)) {
				result[p] = t[p]
			}
		case !relinked && (len(b.diff(o)) == 0 || o.isPartOf(b)), conflict(p):
			result.remove(p)
			maps.Copy(result, t)
		}
	}
	result.joinLinks(base, ours, theirs, func(p string, f *copiedFile) bool {
		if !conflicted[f] {
			conflicts = append(conflicts, p)
		}
		return prefer == meta.MergeTheirs
	})
	return result.clone(), conflicts
}

func (c directoryCopy) namesOf(f *copiedFile) (names []string) {
	for p := range c {
		if c[p] == f {
			names = append(names, p)
		}
	}
	slices.Sort(names)
	return names
}

func (c directoryCopy) isLinked(f *copiedFile) bool { return len(c.namesOf(f)) > 1 }

// joinLinks leaves one version of each hard-linked file of which a merge by path has kept both.
func (c directoryCopy) joinLinks(base, ours, theirs directoryCopy, theirsWins func(string, *copiedFile) bool) {
	done := map[*copiedFile]bool{}
	for _, p := range c.paths() {
		t := theirs[p]
		if c[p] != t || t.isDir() || done[t] {
			continue
		}
		done[t] = true
		var b *copiedFile
		for _, f := range base {
			if f.ino == t.ino {
				b = f
			}
		}
		names := slices.Concat(base.namesOf(b), theirs.namesOf(t))
		if b == nil || base[p] == b {
			names = slices.Insert(names, 0, p)
		}
		i := slices.IndexFunc(names, func(name string) bool { return t.isVersionOf(ours[name]) && !done[ours[name]] })
		if i < 0 {
			continue
		}
		o := ours[names[i]]
		if c.namesOf(o) == nil || !ours.isLinked(o) && !theirs.isLinked(t) {
			continue
		}
		done[o] = true
		winner := o
		if o.equal(t) || o.equal(b) || !t.equal(b) && theirsWins(p, o) {
			winner = t
		}
		for _, name := range slices.Concat(c.namesOf(o), c.namesOf(t)) {
			c[name] = winner
		}
	}
}

// splitLink returns two names of one file that are separate copies of it in other, or nil.
func (c directoryCopy) splitLink(other directoryCopy) []string {
	last := map[*copiedFile]string{}
	for _, p := range c.paths() {
		if f := c[p]; f.isVersionOf(other[p]) {
			if last[f] != "" && other[last[f]] != other[p] {
				return []string{last[f], p}
			}
			last[f] = p
		}
	}
	return nil
}

package gitmerge

import (
	"bytes"
	"encoding/hex"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
)

// Both sides can gain the same commits without a merge of drives, usually by pulling. Git's merge base is then
// newer than the drives' base, and the changes of those commits are nobody's work. For example:
//
//	        HEAD  VERSION
//	base    c1    1
//	ours    c2    2        has pulled
//	theirs  c3    3        has pulled later
//
// Against the base, both have changed VERSION. Against c2, which git would use, only theirs has.
// This file lists the changes from c1 to c2, so that the index and the working files can be merged against c2.

// The modes of entries in trees and indexes.
const (
	modeTree      = 0o40000
	modeSubmodule = 0o160000
)

// maxTrees bounds the trees that are read to list the changes between two commits.
const maxTrees = 100_000

// SharedChange is a path before and after the commits that both sides have gained.
type SharedChange struct {
	Path     string // relative to the top of the working files
	Old, New CommittedFile
	index    string // the path of the checkout's index
}

// CommittedFile is a file as a commit has it.
type CommittedFile struct {
	Mode   uint32 // as git records it; 0 if the commit has no such file
	object string
	merger *merger
}

// SameBlob reports whether two files differ at most in their executable bits.
func (f CommittedFile) SameBlob(other CommittedFile) bool {
	return f.object == other.object && f.Mode&^0o777 == other.Mode&^0o777
}

// Matches reports whether the blob has these bytes. A working file can have others: see SharedChange.Recorded.
func (f CommittedFile) Matches(content []byte) bool {
	return objectName("blob", content, f.merger.ours.hash()) == f.object
}

// Content returns the bytes of the blob, or nil if it cannot be read.
func (f CommittedFile) Content() []byte { return f.merger.commits.objects.read(f.object) }

// SharedChanges returns the changes to working files that both sides have gained through git since the base.
// worktree is "" for the main checkout, and otherwise like "worktrees/NAME".
func (m Merge) SharedChanges(worktree string) []SharedChange {
	return m.start().sharedChanges(path.Join(worktree, "HEAD"))
}

func (g *merger) sharedChanges(head string) []SharedChange {
	if changes, known := g.shared[head]; known {
		return changes
	}
	g.shared[head] = nil
	base, ours, theirs := g.base.position(head).commit, g.ours.position(head).commit, g.theirs.position(head).commit
	if g.Undo || ours == base || theirs == base || base == "" {
		return nil
	}
	// Only the commits that the base lacks count. The shared commit may also be older than the base's, or on another branch.
	to := g.commits.mergeBase(ours, theirs)
	from := g.commits.mergeBase(base, to)
	if to == "" || from == "" {
		return nil
	}
	d := treeDiff{merger: g, index: path.Join(path.Dir(head), "index")}
	if d.compare("", g.commits.get(from).tree, g.commits.get(to).tree) {
		g.shared[head] = d.changes
	}
	return g.shared[head]
}

// treeDiff collects the changes between two trees.
type treeDiff struct {
	merger  *merger
	index   string
	trees   int
	changes []SharedChange
}

// compare adds the changes below dir, which is "" or ends in a slash. A missing tree has the name "".
// compare reports false if a tree cannot be read.
func (d *treeDiff) compare(dir, oldTree, newTree string) bool {
	if oldTree == newTree {
		return true
	}
	old, oldOK := d.read(oldTree)
	new, newOK := d.read(newTree)
	if !oldOK || !newOK || len(dir) > 4096 {
		return false
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(old)), maps.Keys(new))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		oldFile, oldBelow := old[name].split()
		newFile, newBelow := new[name].split()
		if oldFile != newFile {
			d.changes = append(d.changes, SharedChange{dir + name, CommittedFile{oldFile.mode, oldFile.object, d.merger}, CommittedFile{newFile.mode, newFile.object, d.merger}, d.index})
		}
		if !d.compare(dir+name+"/", oldBelow, newBelow) {
			return false
		}
	}
	return true
}

func (d *treeDiff) read(tree string) (entries map[string]treeEntry, ok bool) {
	if tree == "" {
		return nil, true
	}
	if d.trees++; d.trees > maxTrees || len(d.changes) > 10*maxTrees {
		return nil, false
	}
	data := d.merger.commits.objects.read(tree)
	entries, ok = parseTree(data, len(tree)/2)
	return entries, ok && data != nil
}

type treeEntry struct {
	mode   uint32
	object string
}

// split returns the entry if it is a file, or the name of its tree if it is a directory.
func (e treeEntry) split() (file treeEntry, tree string) {
	if e.mode == modeTree {
		return treeEntry{}, e.object
	}
	return e, ""
}

// parseTree reads entries of the form "MODE NAME", a NUL, and the bytes of an object's name.
func parseTree(data []byte, hashSize int) (entries map[string]treeEntry, ok bool) {
	entries = map[string]treeEntry{}
	for len(data) > 0 {
		text, rest, _ := bytes.Cut(data, []byte{0})
		octal, name, _ := strings.Cut(string(text), " ")
		mode, err := strconv.ParseUint(octal, 8, 32)
		if err != nil || name == "" || strings.Contains(name, "/") || len(rest) < hashSize {
			return nil, false
		}
		entries[name], data = treeEntry{uint32(mode), hex.EncodeToString(rest[:hashSize])}, rest[hashSize:]
	}
	return entries, true
}

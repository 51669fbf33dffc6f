package gitmerge

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"path"
	"slices"
	"strings"

	"agentdrive/internal/gitindex"
)

// indexFile is a file in the format of gitformat-index(5), versions 2 to 4.
type indexFile struct {
	entries []indexEntry
	// complete is false if the file is damaged, or needs an unknown extension.
	complete bool
	sparse   bool   // some entries are directories
	link     []byte // the extension of a split index
}

type indexEntry struct {
	staged
	stat [40]byte // of the working file, when git last compared it
}

// staged is the part of an entry that says what the next commit will have. The rest is a cache.
type staged struct {
	name, object    string
	mode            uint32
	flags, extended uint16
}

const extendedSkipWorktree = 0x4000

// seconds returns the modification time that git has recorded for the working file.
func (e indexEntry) seconds() int64 { return int64(binary.BigEndian.Uint32(e.stat[8:])) }

// unverified returns the entry with the recorded size 0. That makes git compare the content of the
// working file, and is how git itself marks an entry that it cannot trust.
func (e indexEntry) unverified() indexEntry {
	clear(e.stat[36:])
	return e
}

// index returns the parsed index at p. A missing file is an empty index.
func (v *version) index(p string) *indexFile {
	if v.indexes[p] == nil {
		v.indexes[p] = &indexFile{complete: true}
		if v.has(p) {
			v.indexes[p] = parseIndex(v.read(p), v.hash().Size(), func(name string) []byte { return v.read(path.Join(path.Dir(p), name)) })
		}
	}
	return v.indexes[p]
}

// isPlain reports whether the index can be merged by entries: it is complete, is not sparse, and has no unmerged paths, which would have several entries.
func (x *indexFile) isPlain() bool {
	return x.complete && !x.sparse && !slices.ContainsFunc(x.entries, func(e indexEntry) bool { return e.flags&gitindex.FlagsStage != 0 })
}

func (x *indexFile) byName() map[string]indexEntry {
	entries := make(map[string]indexEntry, len(x.entries))
	for _, e := range x.entries {
		entries[e.name] = e
	}
	return entries
}

func sameEntries(a, b *indexFile) bool {
	return a.complete && b.complete && slices.EqualFunc(a.entries, b.entries, func(a, b indexEntry) bool { return a.staged == b.staged })
}

func parseIndex(data []byte, hashSize int, readShared func(name string) []byte) *indexFile {
	parsed := gitindex.Parse(data, hashSize, readShared)
	x := &indexFile{complete: parsed.Complete, sparse: parsed.Sparse, link: parsed.Link}
	for _, e := range parsed.Entries {
		x.entries = append(x.entries, indexEntry{staged{e.Name, e.Object, e.Mode, e.Flags, e.Extended}, e.Stat})
	}
	return x
}

// formatIndex writes version 2, or 3 if an entry has extended flags. It writes no extensions: they are caches, which git rebuilds.
func formatIndex(entries []indexEntry, h hash.Hash) []byte {
	data := binary.BigEndian.AppendUint32([]byte("DIRC\x00\x00\x00\x02"), uint32(len(entries)))
	for _, e := range entries {
		start, flags := len(data), e.flags|uint16(min(len(e.name), gitindex.FlagsLength))
		data = append(append(data, e.stat[:]...), e.object...)
		if e.extended == 0 {
			data = binary.BigEndian.AppendUint16(data, flags)
		} else {
			data[7] = 3
			data = binary.BigEndian.AppendUint32(data, uint32(flags|gitindex.FlagExtended)<<16|uint32(e.extended))
		}
		data = append(data, e.name...)
		data = append(data, make([]byte, 8-(len(data)-start)%8)...)
	}
	h.Write(data)
	return h.Sum(data)
}

// treeName returns the name of the tree object that committing the entries would make for the directory dir.
// dir is "" or ends in a slash. The entries must be sorted, and all lie below dir.
func treeName(entries []indexEntry, dir string, h hash.Hash) string {
	var tree []byte
	for len(entries) > 0 {
		e, n := entries[0], 1
		name, _, isDir := strings.Cut(e.name[len(dir):], "/")
		if isDir {
			below := e.name[:len(dir)+len(name)+1]
			for n < len(entries) && strings.HasPrefix(entries[n].name, below) {
				n++
			}
			object, _ := hex.DecodeString(treeName(entries[:n], below, h))
			e.mode, e.object = modeTree, string(object)
		}
		tree, entries = fmt.Appendf(tree, "%o %s\x00%s", e.mode, name, e.object), entries[n:]
	}
	return objectName("tree", tree, h)
}

// objectName returns the name of an object with a type and a content.
func objectName(kind string, content []byte, h hash.Hash) string {
	h.Reset()
	fmt.Fprintf(h, "%s %d\x00", kind, len(content))
	h.Write(content)
	return hex.EncodeToString(h.Sum(nil))
}

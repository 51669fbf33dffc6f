package gitmerge

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"path"
	"slices"
	"strings"
)

// indexFile is a file in the format of gitformat-index(5), versions 2 to 4.
type indexFile struct {
	entries []indexEntry
	// complete is false if the file is damaged, or needs an unknown extension.
	complete bool
	sparse   bool   // some entries are directories
	link     []byte // the extension of a split index; see splitindex.go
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

const (
	flagExtended = 0x4000
	flagsStage   = 0x3000
	flagsLength  = 0x0fff

	extendedSkipWorktree = 0x4000
)

// isNameless is true for the entries of a split index that replace shared ones.
func (e indexEntry) isNameless() bool { return e.name == "" }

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
			v.indexes[p] = parseIndex(v.read(p), v.hash().Size())
		}
		if v.indexes[p].link != nil {
			v.joinSharedIndex(v.indexes[p], path.Dir(p))
		}
	}
	return v.indexes[p]
}

// isPlain reports whether the index can be merged by entries: it is complete, is not sparse, and has no unmerged paths, which would have several entries.
func (x *indexFile) isPlain() bool {
	return x.complete && !x.sparse && !slices.ContainsFunc(x.entries, func(e indexEntry) bool { return e.flags&flagsStage != 0 })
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

// parseIndex returns an index that is not complete if it cannot parse data.
func parseIndex(data []byte, hashSize int) *indexFile {
	if len(data) < 12+hashSize || string(data[:7]) != "DIRC\x00\x00\x00" || data[7] < 2 || data[7] > 4 {
		return &indexFile{}
	}
	x, rest, previous, nameBytes := &indexFile{}, data[12:len(data)-hashSize], "", 0
	for range binary.BigEndian.Uint32(data[8:]) {
		e, n := parseEntry(rest, hashSize, data[7] == 4, previous)
		if nameBytes += len(e.name); n == 0 || nameBytes > maxFile {
			return &indexFile{}
		}
		x.entries, rest, previous = append(x.entries, e), rest[n:], e.name
	}
	for len(rest) >= 8 {
		size := uint64(binary.BigEndian.Uint32(rest[4:])) + 8
		switch name := string(rest[:4]); {
		case size > uint64(len(rest)):
			return x
		case name == "link":
			x.link = rest[8:size]
		case name == "sdir":
			x.sparse = true
		case name[0] < 'A' || name[0] > 'Z': // the extension is not optional
			return x
		}
		rest = rest[size:]
	}
	x.complete = len(rest) == 0 && (x.link != nil || !slices.ContainsFunc(x.entries, indexEntry.isNameless))
	return x
}

// parseEntry returns the entry at the start of data and its length, which is 0 if the entry is damaged.
// In version 4, names are compressed: each is the start of the previous name, and a suffix.
func parseEntry(data []byte, hashSize int, compressed bool, previous string) (e indexEntry, n int) {
	if n = len(e.stat) + hashSize + 2; len(data) < n+2 {
		return e, 0
	}
	copy(e.stat[:], data)
	e.mode, e.object = binary.BigEndian.Uint32(data[24:]), string(data[len(e.stat):n-2])
	flags := binary.BigEndian.Uint16(data[n-2:])
	e.flags = flags &^ (flagsLength | flagExtended)
	if flags&flagExtended != 0 {
		e.extended = binary.BigEndian.Uint16(data[n:])
		n += 2
	}
	if compressed {
		drop, length := offsetNumber(data[n:])
		if length == 0 || drop > uint64(len(previous)) {
			return e, 0
		}
		e.name, n = previous[:len(previous)-int(drop)], n+length
	}
	name, _, ended := bytes.Cut(data[n:], []byte{0})
	e.name += string(name)
	n += len(name) + 1
	if !compressed {
		n = (n + 7) &^ 7
	}
	if !ended || n > len(data) || len(e.name) > 4096 {
		return e, 0
	}
	return e, n
}

// formatIndex writes version 2, or 3 if an entry has extended flags. It writes no extensions: they are caches, which git rebuilds.
func formatIndex(entries []indexEntry, h hash.Hash) []byte {
	data := binary.BigEndian.AppendUint32([]byte("DIRC\x00\x00\x00\x02"), uint32(len(entries)))
	for _, e := range entries {
		start, flags := len(data), e.flags|uint16(min(len(e.name), flagsLength))
		data = append(append(data, e.stat[:]...), e.object...)
		if e.extended == 0 {
			data = binary.BigEndian.AppendUint16(data, flags)
		} else {
			data[7] = 3
			data = binary.BigEndian.AppendUint32(data, uint32(flags|flagExtended)<<16|uint32(e.extended))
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

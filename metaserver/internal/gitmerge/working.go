package gitmerge

import (
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"
)

// WorkingStat is the size of a working file, and its times in nanoseconds.
type WorkingStat struct {
	Size         uint64
	Mtime, Ctime int64
}

// Recorded returns what the indexes say of the working files at the change's path, in the order base, ours,
// theirs. A result has the Mode 0 unless the file is unchanged since git last wrote or read it.
//
// Each change on a drive raises the file's ctime, so no entry is "racy" in git's sense.
func (c SharedChange) Recorded(stats [3]WorkingStat) (files [3]CommittedFile) {
	g := c.New.merger
	for i, v := range []*version{g.base, g.ours, g.theirs} {
		entries := v.index(c.index).entries
		at, found := slices.BinarySearchFunc(entries, c.Path, func(e indexEntry, name string) int { return strings.Compare(e.name, name) })
		if found && entries[at].describes(stats[i]) {
			files[i] = CommittedFile{entries[at].mode, hex.EncodeToString([]byte(entries[at].object)), g}
		}
	}
	return files
}

// describes is false for the size 0, which marks an entry as unverified.
func (e indexEntry) describes(s WorkingStat) bool {
	field := func(offset int) int64 { return int64(binary.BigEndian.Uint32(e.stat[offset:])) }
	ctime, mtime, size := field(0)*1e9+field(4), field(8)*1e9+field(12), field(36)
	return size != 0 && size == int64(uint32(s.Size)) && ctime == s.Ctime && mtime == s.Mtime
}

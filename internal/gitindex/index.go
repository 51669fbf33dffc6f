// Package gitindex reads the format of gitformat-index(5), versions 2 to 4.
package gitindex

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// Index lists the files that git tracks.
type Index struct {
	Entries []Entry
	// Complete is false if the file is damaged, or needs an unknown extension.
	Complete bool
	Sparse   bool   // some entries are directories
	Link     []byte // the extension of a split index
}

// Entry is a tracked file.
type Entry struct {
	Name, Object    string
	Mode            uint32
	Flags, Extended uint16
	Stat            [40]byte // of the working file, when git last compared it
}

// The parts of an entry's flags.
const (
	FlagExtended = 0x4000
	FlagsStage   = 0x3000
	FlagsLength  = 0x0fff
)

const maxNameBytes = 64 << 20

// Parse reads an index. For a split index it calls readShared with the name of a file in the same directory.
func Parse(data []byte, hashSize int, readShared func(name string) []byte) *Index {
	x := parse(data, hashSize)
	if x.Link != nil {
		x.joinShared(hashSize, readShared)
	}
	return x
}

// isNameless is true for the entries of a split index that replace shared ones.
func (e Entry) isNameless() bool { return e.Name == "" }

// parse returns an index that is not complete if it cannot parse data.
func parse(data []byte, hashSize int) *Index {
	if len(data) < 12+hashSize || string(data[:7]) != "DIRC\x00\x00\x00" || data[7] < 2 || data[7] > 4 {
		return &Index{}
	}
	x, rest, previous, nameBytes := &Index{}, data[12:len(data)-hashSize], "", 0
	for range binary.BigEndian.Uint32(data[8:]) {
		e, n := parseEntry(rest, hashSize, data[7] == 4, previous)
		if nameBytes += len(e.Name); n == 0 || nameBytes > maxNameBytes {
			return &Index{}
		}
		x.Entries, rest, previous = append(x.Entries, e), rest[n:], e.Name
	}
	for len(rest) >= 8 {
		size := uint64(binary.BigEndian.Uint32(rest[4:])) + 8
		switch name := string(rest[:4]); {
		case size > uint64(len(rest)):
			return x
		case name == "link":
			x.Link = rest[8:size]
		case name == "sdir":
			x.Sparse = true
		case name[0] < 'A' || name[0] > 'Z': // the extension is not optional
			return x
		}
		rest = rest[size:]
	}
	x.Complete = len(rest) == 0 && (x.Link != nil || !slices.ContainsFunc(x.Entries, Entry.isNameless))
	return x
}

// parseEntry returns the entry at the start of data and its length, which is 0 if the entry is damaged.
// In version 4, names are compressed: each is the start of the previous name, and a suffix.
func parseEntry(data []byte, hashSize int, compressed bool, previous string) (e Entry, n int) {
	if n = len(e.Stat) + hashSize + 2; len(data) < n+2 {
		return e, 0
	}
	copy(e.Stat[:], data)
	e.Mode, e.Object = binary.BigEndian.Uint32(data[24:]), string(data[len(e.Stat):n-2])
	flags := binary.BigEndian.Uint16(data[n-2:])
	e.Flags = flags &^ (FlagsLength | FlagExtended)
	if flags&FlagExtended != 0 {
		e.Extended = binary.BigEndian.Uint16(data[n:])
		n += 2
	}
	if compressed {
		drop, length := OffsetNumber(data[n:])
		if length == 0 || drop > uint64(len(previous)) {
			return e, 0
		}
		e.Name, n = previous[:len(previous)-int(drop)], n+length
	}
	name, _, ended := bytes.Cut(data[n:], []byte{0})
	e.Name += string(name)
	n += len(name) + 1
	if !compressed {
		n = (n + 7) &^ 7
	}
	if !ended || n > len(data) || len(e.Name) > 4096 {
		return e, 0
	}
	return e, n
}

// OffsetNumber decodes a number in git's "offset encoding". n is its length in bytes, or 0 if it is damaged.
func OffsetNumber(data []byte) (value uint64, n int) {
	for i, b := range data[:min(len(data), 9)] {
		value |= uint64(b & 0x7f)
		if b < 0x80 {
			return value, i + 1
		}
		value = (value + 1) << 7
	}
	return 0, 0
}

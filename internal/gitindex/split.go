package gitindex

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"slices"
)

// A split index has only the differences from a shared index, which is another file. Its "link" extension has
// the name of that file, a bitmap of the shared entries that are deleted, and a bitmap of those that are
// replaced. The replacements are the first entries of the split index, and have no names.

// joinShared gives a split index all its entries, or marks it as not complete.
func (x *Index) joinShared(size int, read func(name string) []byte) {
	if x.Complete = x.Complete && len(x.Link) >= size; !x.Complete {
		return
	}
	shared := parse(read("sharedindex."+hex.EncodeToString(x.Link[:size])), size)
	deleted, rest, deletedOK := parseBitmap(x.Link[size:], len(shared.Entries))
	replaced, _, replacedOK := parseBitmap(rest, len(shared.Entries))
	var entries []Entry
	own := x.Entries
	for i, e := range shared.Entries {
		if replaced[i] && len(own) > 0 {
			name := e.Name
			e, own = own[0], own[1:]
			e.Name = name
		}
		if !deleted[i] {
			entries = append(entries, e)
		}
	}
	x.Entries = append(entries, own...)
	slices.SortFunc(x.Entries, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Flags&FlagsStage, b.Flags&FlagsStage))
	})
	x.Complete = shared.Complete && deletedOK && replacedOK && !slices.ContainsFunc(x.Entries, Entry.isNameless)
}

// parseBitmap returns the first n bits of the EWAH bitmap at the start of data, and the rest of data. No data is an
// empty bitmap. A bitmap is a sequence of 64-bit words. A marker word has a bit, the number of
// words that consist of that bit and are left out, and the number of literal words that follow.
func parseBitmap(data []byte, n int) (bits []bool, rest []byte, ok bool) {
	bits = make([]bool, n)
	if len(data) < 12 || uint64(binary.BigEndian.Uint32(data[4:])) > uint64(len(data)-12)/8 {
		return bits, nil, len(data) == 0
	}
	end := 8 + 8*int(binary.BigEndian.Uint32(data[4:]))
	next, literals := 0, uint64(0)
	add := func(word uint64) {
		for i := 0; i < 64 && next < n; i, next = i+1, next+1 {
			bits[next] = word>>i&1 != 0
		}
	}
	for encoded := range slices.Chunk(data[8:end], 8) {
		word := binary.BigEndian.Uint64(encoded)
		if literals > 0 {
			add(word)
			literals--
			continue
		}
		for repeats := uint32(word >> 1); repeats > 0 && next < n; repeats-- {
			add(-(word & 1))
		}
		literals = word >> 33
	}
	return bits, data[end+4:], true
}

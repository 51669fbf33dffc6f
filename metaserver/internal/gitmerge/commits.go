package gitmerge

import (
	"bytes"
	"compress/zlib"
	"encoding/binary"
	"encoding/hex"
	"io"
	"sort"
	"strings"
)

// The merge reads commits for two questions: whether one commit descends from another, and which tree a
// commit has. This file has just enough of gitformat-pack(5) for that, and reads only small ranges of a pack.

// Limits on reading commits. A commit beyond them counts as unknown. That is safe, because it only makes the
// merge more cautious: it keeps a ref under a new name, or assumes that an index has staged changes.
const (
	maxCommit    = 64 << 10 // bytes
	maxDeltas    = 64
	maxAncestors = 1000
)

type commit struct {
	tree    string
	parents []string
}

// commit parses the header of a commit. ok is false if the commit cannot be read.
func (v *version) commit(name string) (c commit, ok bool) {
	for line := range strings.Lines(string(v.commitText(name, 0))) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), " "); key {
		case "tree":
			c.tree = value
		case "parent":
			c.parents = append(c.parents, value)
		default:
			return c, c.tree != ""
		}
	}
	return c, false
}

// descends reports whether the commit name is known to be ancestor, or to have ancestor in its history.
func (v *version) descends(name, ancestor string) bool {
	seen := map[string]bool{}
	for todo := []string{name}; len(todo) > 0 && len(seen) < maxAncestors; todo = todo[1:] {
		if todo[0] == ancestor {
			return true
		}
		if !seen[todo[0]] {
			c, _ := v.commit(todo[0])
			seen[todo[0]], todo = true, append(todo, c.parents...)
		}
	}
	return false
}

// commitText returns the text of a loose or packed commit, or nil. depth counts the deltas that led here.
func (v *version) commitText(name string, depth int) []byte {
	if !isObjectName(name) {
		return nil
	}
	if loose := "objects/" + name[:2] + "/" + name[2:]; v.has(loose) {
		header, text, _ := bytes.Cut(inflate(v.readUpTo(loose, 0, maxCommit)), []byte{0})
		if !bytes.HasPrefix(header, []byte("commit ")) {
			return nil
		}
		return text
	}
	id, _ := hex.DecodeString(name)
	for _, p := range children("objects/pack", v) {
		if pack, ok := strings.CutSuffix(p, ".idx"); ok {
			if offset := v.findInPack(p, id); offset > 0 {
				return v.unpack(pack+".pack", offset, len(id), depth)
			}
		}
	}
	return nil
}

func (v *version) readUpTo(p string, offset, n uint64) []byte {
	if f := v.Stat(p); f.Type == Regular && offset < f.Size {
		return v.ReadAt(p, offset, min(n, f.Size-offset))
	}
	return nil
}

// findInPack returns the offset of an object in a pack, or 0, from the pack's index of version 2. That file has a
// header, 256 cumulative counts by the first byte of the name, the sorted names, their checksums,
// their 4-byte offsets, and then the 8-byte offsets for packs over 2 GiB.
func (v *version) findInPack(idx string, id []byte) uint64 {
	const names = 8 + 256*4
	number := func(offset, size uint64) (n uint64) {
		for _, b := range v.readUpTo(idx, offset, size) {
			n = n<<8 | uint64(b)
		}
		return n
	}
	head := v.readUpTo(idx, 0, names)
	if len(head) < names || string(head[:8]) != "\xfftOc\x00\x00\x00\x02" {
		return 0
	}
	head = append(make([]byte, 8), head[8:]...) // no object comes before the first byte 0
	upTo := func(firstByte int) uint64 { return uint64(binary.BigEndian.Uint32(head[8+4*firstByte:])) }
	size, count, first := uint64(len(id)), upTo(255), upTo(int(id[0])-1)
	near := v.readUpTo(idx, names+first*size, min((upTo(int(id[0]))-first)*size, maxFile))
	i, found := sort.Find(len(near)/len(id), func(i int) int { return bytes.Compare(id, near[i*len(id):][:len(id)]) })
	if !found {
		return 0
	}
	offsets := names + count*(size+4)
	offset := number(offsets+4*(first+uint64(i)), 4)
	if offset >= 1<<31 {
		return number(offsets+4*count+8*(offset-1<<31), 8)
	}
	return offset
}

// unpack returns the text of the commit at an offset of a pack, or nil. The commit may be stored as a delta to another.
func (v *version) unpack(pack string, offset uint64, hashSize, depth int) []byte {
	const plainCommit, offsetDelta, nameDelta = 1, 6, 7
	data := v.readUpTo(pack, offset, maxCommit)
	_, n := binary.Uvarint(data) // the type and the size
	if n <= 0 || depth > maxDeltas {
		return nil
	}
	switch kind, data := data[0]>>4&7, data[n:]; {
	case kind == plainCommit:
		return inflate(data)
	case kind == offsetDelta:
		back, n := offsetNumber(data)
		return applyDelta(v.unpack(pack, offset-back, hashSize, depth+1), inflate(data[n:]))
	case kind == nameDelta && len(data) > hashSize:
		return applyDelta(v.commitText(hex.EncodeToString(data[:hashSize]), depth+1), inflate(data[hashSize:]))
	}
	return nil
}

func inflate(data []byte) []byte {
	r, err := zlib.NewReader(bytes.NewReader(data))
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, maxCommit))
	}
	if err != nil {
		return nil
	}
	return data
}

// offsetNumber decodes a number in git's "offset encoding". n is its length in bytes, or 0 if it is damaged.
func offsetNumber(data []byte) (value uint64, n int) {
	for i, b := range data[:min(len(data), 9)] {
		value |= uint64(b & 0x7f)
		if b < 0x80 {
			return value, i + 1
		}
		value = (value + 1) << 7
	}
	return 0, 0
}

// applyDelta returns the object that a delta makes from base, or nil if the delta is damaged.
// A delta has the two sizes, and then instructions that either insert bytes or copy a range of base.
func applyDelta(base, delta []byte) (result []byte) {
	r := bytes.NewBuffer(delta)
	baseSize, _ := binary.ReadUvarint(r)
	size, _ := binary.ReadUvarint(r)
	for r.Len() > 0 && len(result) <= maxCommit {
		op, _ := r.ReadByte()
		if op < 0x80 {
			result = append(result, r.Next(int(op))...)
			continue
		}
		var fields uint64 // four bytes of offset, three of length
		for i := range 7 {
			if op>>i&1 != 0 {
				b, _ := r.ReadByte()
				fields |= uint64(b) << (8 * i)
			}
		}
		from, n := fields&(1<<32-1), fields>>32
		if n == 0 || from+n > uint64(len(base)) {
			return nil
		}
		result = append(result, base[from:from+n]...)
	}
	if baseSize != uint64(len(base)) || size != uint64(len(result)) {
		return nil
	}
	return result
}

package gitmerge

import (
	"bytes"
	"cmp"
	"compress/zlib"
	"encoding/binary"
	"encoding/hex"
	"io"
	"sort"
	"strings"

	"agentdrive/internal/gitindex"
)

// This file reads objects. It has just enough of gitformat-pack(5) for that, and reads only small ranges of a pack.

// Limits on reading objects. An object beyond them counts as unknown. That is safe, because it only makes the
// merge more cautious: it keeps a ref under a new name, or reports a conflict that git would not have.
const (
	maxObject   = 4 << 20 // bytes
	maxDeltas   = 64
	maxUnpacked = 2 << 30 // bytes of all objects of a version, with the bases of their deltas
)

// objectStore has the objects of several versions. An object's name stands for its content, so any version will do.
type objectStore []*version

// read returns the content of an object, or nil if the object is unknown.
func (s objectStore) read(name string) []byte {
	for _, v := range s {
		if data := v.object(name, 0); data != nil {
			return data
		}
	}
	return nil
}

// object returns the content of a loose or packed object, or nil. depth counts the deltas that led here.
func (v *version) object(name string, depth int) []byte {
	if !isObjectName(name) || v.unpacked > maxUnpacked {
		return nil
	}
	if loose := "objects/" + name[:2] + "/" + name[2:]; v.has(loose) {
		_, content, _ := bytes.Cut(inflate(v.readUpTo(loose, 0, maxObject)), []byte{0})
		v.unpacked += len(content)
		return content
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

// unpack returns the content of the object at an offset of a pack, or nil. The object may be stored as a delta to another.
func (v *version) unpack(pack string, offset uint64, hashSize, depth int) (content []byte) {
	defer func() { v.unpacked += len(content) }()
	const offsetDelta, nameDelta, usualSize = 6, 7, 1024
	data := v.readUpTo(pack, offset, usualSize)
	header, n := binary.Uvarint(data) // three bits of the first byte are the type, and the rest is the size
	size := header&15 | header>>7<<4
	if n <= 0 || size > maxObject || depth > maxDeltas {
		return nil
	}
	if bound := size + size/8 + 128; bound > usualSize { // compression can make data a little larger
		data = v.readUpTo(pack, offset, bound)
	}
	switch kind, data := header>>4&7, data[min(n, len(data)):]; {
	case kind == offsetDelta:
		back, n := gitindex.OffsetNumber(data)
		return applyDelta(v.unpack(pack, offset-back, hashSize, depth+1), inflate(data[n:]))
	case kind == nameDelta && len(data) > hashSize:
		return applyDelta(v.object(hex.EncodeToString(data[:hashSize]), depth+1), inflate(data[hashSize:]))
	default:
		return inflate(data)
	}
}

// inflate returns nil if the data is damaged, or the result is too large.
func inflate(data []byte) []byte {
	r, err := zlib.NewReader(bytes.NewReader(data))
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, maxObject+1))
	}
	if err != nil || len(data) > maxObject {
		return nil
	}
	return data
}

// applyDelta returns the object that a delta makes from base, or nil if the delta is damaged.
// A delta has the two sizes, and then instructions that either insert bytes or copy a range of base.
func applyDelta(base, delta []byte) (result []byte) {
	r := bytes.NewBuffer(delta)
	baseSize, _ := binary.ReadUvarint(r)
	size, _ := binary.ReadUvarint(r)
	for r.Len() > 0 && len(result) <= maxObject {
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
		from, n := fields&(1<<32-1), cmp.Or(fields>>32, 1<<16)
		if from+n > uint64(len(base)) {
			return nil
		}
		result = append(result, base[from:from+n]...)
	}
	if baseSize != uint64(len(base)) || size != uint64(len(result)) {
		return nil
	}
	return result
}

package tree

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// owner is what an inode says about its content, and what its extents add up to.
type owner struct {
	ino                           meta.Ino
	size, version, extents, bytes uint64
	trim                          trim

	foundExtents, foundBytes uint64
	end                      uint64 // of the last living extent
}

// owners adds a reference to its content for each inode that has one.
func (c *checker) owners(add func([]byte)) error {
	var n inode
	return c.each(prefixInode, func(k, val []byte) error {
		n = inode{}
		err := decode(k, val, &n)
		if err == nil && n.Content != 0 {
			add(key(0, n.Content, keyInt(k, 1), n.Size, n.DataVersion, n.Extents, n.Bytes, n.Trim.From, n.Trim.To, n.Trim.Version))
		}
		return err
	})
}

func ownerOf(ref []byte) *owner {
	at := func(i int) uint64 { return keyInt(ref, i) }
	return &owner{ino: meta.Ino(at(1)), size: at(2), version: at(3), extents: at(4), bytes: at(5), trim: trim{From: at(6), To: at(7), Version: at(8)}}
}

// extents compares the extents of each content with its owner.
func (c *checker) extents(refs *cursor) error {
	var current *owner  // of content; nil if there is none
	var content []byte  // as a prefix of references
	var previous uint64 // content of the last reference
	take := func(ref []byte) error {
		c.totals(current)
		current = ownerOf(ref)
		if keyInt(ref, 0) == previous {
			c.problem(current.ino, "content %d belongs to two inodes", previous)
		}
		previous = keyInt(ref, 0)
		return nil
	}
	withoutExtents := func(ref []byte) error {
		err := take(ref)
		c.totals(current)
		current = nil
		return err
	}
	err := c.each(prefixExtent, func(k, val []byte) error {
		e, err := decodeExtent(k, val)
		if err != nil {
			return err
		}
		if id := keyInt(k, 1); content == nil || id != keyInt(content, 0) {
			c.totals(current)
			current, content = nil, key(0, id)
			if err := refs.advance(content, withoutExtents, take); err != nil {
				return err
			}
			if current == nil && !c.has(c.gcKey(gcContent, id)) {
				c.problem(0, "content %d belongs to nobody", id)
			}
		}
		if current == nil {
			return nil
		}
		return c.extent(current, &e)
	})
	if err != nil {
		return err
	}
	c.totals(current)
	current = nil
	return refs.finish(withoutExtents)
}

func (c *checker) extent(o *owner, e *extent) error {
	if e.Kind == meta.ExtentBlock {
		rec, ok, err := block(c.v, e.Block)
		if err != nil {
			return err
		}
		if !ok || rec.State != BlockLive || !c.inFamily(rec.Layer) || uint64(e.BlockOff)+uint64(e.Len) > uint64(rec.Len) {
			c.problem(o.ino, "inode %d: extent %d+%d is not within a live block of this drive", o.ino, e.Off, e.Len)
		}
	}
	o.foundExtents++
	o.foundBytes += uint64(e.Len)
	if e.isTrimmed(o.trim) {
		return nil
	}
	if e.Off < o.end || e.end() > o.size || e.Version > o.version {
		c.problem(o.ino, "inode %d: extent %d+%d, version %d, overlaps or is out of range", o.ino, e.Off, e.Len, e.Version)
	}
	o.end = e.end()
	return nil
}

func (c *checker) inFamily(id meta.LayerID) bool {
	own := layered(c.v)
	if id == c.Layer || own == nil {
		return id == c.Layer
	}
	other, err := layers.Find(c.v, id)
	c.failed = cmp.Or(c.failed, err)
	return other != nil && other.Root == own.Layer().Root
}

// totals checks an owner, if there is one, after all of its extents.
func (c *checker) totals(o *owner) {
	if o != nil && (o.extents != o.foundExtents || o.bytes != o.foundBytes) {
		c.problem(o.ino, "inode %d: %d extents, want %d; %d bytes, want %d", o.ino, o.extents, o.foundExtents, o.bytes, o.foundBytes)
	}
}

// CheckBlocks verifies the block table of a whole group against the extents of
// all its layers, the repair list and the list of freed blocks.
func CheckBlocks(v kv.View, report func(problem string)) error {
	return CheckBlocksUsing(v, sortInMemory, report)
}

// CheckBlocksUsing is CheckBlocks in constant memory, apart from what sort needs.
func CheckBlocksUsing(v kv.View, sort Sort, report func(problem string)) error {
	c := blockChecker{v, report}
	return sort.join(c.references, c.blocks)
}

// CheckNoLostRecords fails if one of these copies or shards belongs to a block that an extent
// names, but that has no record. It calls step for each extent, and stops if that fails.
func CheckNoLostRecords(v kv.View, pieces []chunk.BlockID, step func() error) error {
	type piecePrefix [chunk.PiecePrefix]byte
	suspects := map[piecePrefix]bool{}
	for _, id := range pieces {
		suspects[piecePrefix(id[:])] = true
	}
	return layers.EachValue(v, prefixExtent, func(k, val []byte) error {
		e, err := decodeExtent(k, val)
		if err := cmp.Or(err, step()); err != nil || e.Kind != meta.ExtentBlock || !suspects[piecePrefix(e.Block[:])] {
			return err
		}
		if exists, err := BlockExists(v, e.Block); exists || err != nil {
			return err
		}
		return fail("tree.blocks", errs.Corrupt, "a file uses block %v, which has no record; run `agentdrive fsck`", e.Block)
	})
}

type blockChecker struct {
	v      kv.View
	report func(problem string)
}

// blockRef makes a reference to a block: its id, the prefix of the record that
// refers to it, and the length of an extent or the server of a repair.
func blockRef(id chunk.BlockID, prefix byte, value uint32) []byte {
	return binary.BigEndian.AppendUint32(append(id[:], prefix), value)
}

func (c blockChecker) references(add func([]byte)) error {
	err := layers.EachValue(c.v, prefixExtent, func(k, val []byte) error {
		e, err := decodeExtent(k, val)
		if err == nil && e.Kind == meta.ExtentBlock {
			add(blockRef(e.Block, prefixExtent, e.Len))
		}
		return err
	})
	if err != nil {
		return err
	}
	var have, want totals
	err = scanPrefix(c.v, []byte{prefixRepair}, func(k, val []byte) error {
		var r repair
		err := decode(k, val, &r)
		add(blockRef(blockOf(k), prefixRepair, uint32(keyInt(k, 0)>>32)))
		want.add(1, r.Len)
		return err
	})
	if err == nil {
		_, err = get(c.v, totalsKey(), &have)
	}
	if err == nil && have != want {
		c.report(fmt.Sprintf("repair totals %+v, want %+v", have, want))
	}
	return err
}

func (c blockChecker) blocks(refs *cursor) error {
	const prefixAt = len(chunk.BlockID{})
	var unlisted int // freed blocks
	unknown := map[byte]int{}
	dangling := func(ref []byte) error { unknown[ref[prefixAt]]++; return nil }
	err := scanPrefix(c.v, []byte{prefixBlock}, func(k, val []byte) error {
		var rec BlockRec
		var live uint64
		var repairs []chunk.ServerID
		id := blockOf(k)
		err := refs.advance(id[:], dangling, func(ref []byte) error {
			value := binary.BigEndian.Uint32(ref[prefixAt+1:])
			if ref[prefixAt] == prefixExtent {
				live += uint64(value)
			} else {
				repairs = append(repairs, chunk.ServerID(value))
			}
			return nil
		})
		if err := cmp.Or(err, decode(k, val, &rec)); err != nil {
			return err
		}
		if rec.Live != live || (rec.Live == 0) != (rec.State == BlockFreed) {
			c.report(fmt.Sprintf("block %v: %d live bytes, want %d, state %d", id, rec.Live, live, rec.State))
		}
		if rec.State == BlockFreed {
			rec.Missing = nil
			unlisted++
		}
		if !slices.Equal(rec.Missing, repairs) {
			c.report(fmt.Sprintf("block %v: missing on %v, repair list says %v", id, rec.Missing, repairs))
		}
		return nil
	})
	if err == nil {
		err = refs.finish(dangling)
	}
	if err != nil {
		return err
	}
	if len(unknown) > 0 {
		c.report(fmt.Sprintf("%d extents and %d repairs name blocks that have no record", unknown[prefixExtent], unknown[prefixRepair]))
	}
	err = scanPrefix(c.v, []byte{prefixFreed}, func(_, _ []byte) error { unlisted--; return nil })
	if err == nil && unlisted != 0 {
		c.report(fmt.Sprintf("%d freed blocks are not on the list", unlisted))
	}
	return err
}

package tree

import (
	"cmp"
	"math"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/internal/record"
	"agentdrive/metaserver/meta"
)

// A drive is layered if it is a fork or has had a snapshot. Its records are then read and
// written through package layers, so that the rules of this package still see one flat drive.

// view returns the drive's view of the store. v may be that view already.
func (s Space) view(v kv.View) kv.View {
	if layered(v) != nil {
		return v
	}
	l, err := layers.Open(v, layers.Point{Layer: s.Layer, Pin: cmp.Or(s.Pin, layers.Head)})
	switch {
	case err != nil:
		return failedView{err}
	case l != nil:
		return l
	}
	return v
}

// layered returns nil for the view of a plain drive.
func layered(v kv.View) *layers.View {
	l, _ := v.(*layers.View)
	return l
}

type failedView struct{ err error }

func (v failedView) Get([]byte) ([]byte, bool, error)                 { return nil, false, v.err }
func (v failedView) Scan(_, _ []byte, _ func(_, _ []byte) bool) error { return v.err }

// skipBasesForNewKeys tells a fork's view which keys its bases cannot have: those with an inode or a content
// id that was allocated after the fork was made. A new file then costs no more reads than in a plain drive.
func (u *unit) skipBasesForNewKeys() error {
	if u.layered == nil || u.layered.Layer().Depth == 0 || u.layered.NeverInherited != nil {
		return nil
	}
	base := counters{NextGroup: math.MaxUint64, NextContent: math.MaxUint64}
	val, err := u.layered.InBase(u.counterKey())
	if err == nil && len(val) > 0 {
		err = decode(u.counterKey(), val, &base)
	}
	if err != nil {
		return err
	}
	u.layered.NeverInherited = func(k []byte) bool {
		switch k[0] {
		case prefixInode, prefixEntry:
			return keyInt(k, 1)>>meta.SlotBits >= base.NextGroup
		case prefixExtent:
			return keyInt(k, 1) >= base.NextContent
		}
		return false
	}
	return nil
}

// ledger sums the extent records that enter and leave the store. An extent that a layered
// drive loses keeps its block while a snapshot has the record.
type ledger struct {
	deltas []delta
	err    error
}

func (l *ledger) add(prefix byte, val []byte, count int) {
	if prefix != prefixExtent {
		return
	}
	var e extent
	l.err = cmp.Or(l.err, decode([]byte{prefix}, val, &e))
	if e.Kind == meta.ExtentBlock {
		l.deltas = append(l.deltas, delta{e.Block, int64(count) * int64(e.Len)})
	}
}

// commit books the sums in the block table.
func (l *ledger) commit(tx kv.Tx, st Stamp) error {
	if l.err != nil {
		return l.err
	}
	return (&unit{store: tx, tx: tx, st: st, deltas: l.deltas}).commit()
}

// writeVersioned writes the edits of a layered drive.
func (u *unit) writeVersioned() error {
	for _, e := range u.edits {
		if err := u.layered.Write(u.store, e.key, e.val, u.stored.add); err != nil {
			return err
		}
	}
	u.edits, u.deltas, u.stored.deltas = u.edits[:0], u.stored.deltas, nil
	return u.stored.err
}

func (u *unit) stampContent(n *node) {
	if u.layered != nil && n.IsRegular() && n.DataVersion != n.loadedVersion {
		n.Written = record.ContentStamp{Layer: u.Layer, Serial: u.count.NextContent}
		u.count.NextContent++
		u.dirty = true
	}
}

// InitFork queues the work that a new fork inherits. Its own task comes last, and keeps the
// layer in the list of Queued until the inherited ones are done.
func (s Space) InitFork(tx kv.Tx, st Stamp) error {
	u := s.newUnit(tx, st)
	for _, prefix := range []byte{prefixOrphan, prefixQueue} {
		found, err := u.any(key(prefix, uint64(s.Layer)), key(prefix, uint64(s.Layer)+1))
		if err != nil {
			return err
		}
		if found {
			u.enqueueGC(gcInherit, 0, gcTask{})
		}
	}
	return u.commit()
}

// CollectLayers is layers.Collect, and frees the blocks that lose their last extent.
func CollectLayers(tx kv.Tx, st Stamp, budget int, forget layers.Forget) (done bool, err error) {
	var l ledger
	done, err = layers.Collect(tx, budget, l.add, forget)
	return done, cmp.Or(err, l.commit(tx, st))
}

// PruneLayer does the same for layers.Prune.
func PruneLayer(tx kv.Tx, st Stamp, keys [][]byte) error {
	var l ledger
	err := layers.Prune(tx, keys, l.add)
	return cmp.Or(err, l.commit(tx, st))
}

// OwnBytes returns how much of the drive's file data no snapshot or other drive uses.
// A block counts only if all its extents are the drive's own.
func (s Space) OwnBytes(v kv.View) (own uint64, err error) {
	v = s.view(v)
	total, _, err := s.Stats(v)
	if err != nil || layered(v) == nil {
		return total, err
	}
	inBlocks := map[chunk.BlockID]uint64{}
	err = layered(v).EachPrivate(prefixExtent, func(k []byte) error {
		var e extent
		_, err := get(v, k, &e)
		if e.Kind == meta.ExtentBlock {
			inBlocks[e.Block] += uint64(e.Len)
		}
		own += uint64(len(e.Inline))
		return err
	})
	for id, bytes := range inBlocks { // the order does not matter
		rec, _, blockErr := block(v, id)
		if rec.Live == bytes {
			own += bytes
		}
		err = cmp.Or(err, blockErr)
	}
	return min(own, total), err
}

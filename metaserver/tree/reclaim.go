package tree

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Drop hands the whole drive to the queue. From now on every mutation fails
// with errs.Stale, and the root is gone. The blocks of the drive are freed as
// ReclaimStep comes to them.
func (s Space) Drop(tx kv.Tx, st Stamp) error {
	u, live, err := s.begin(tx, st)
	if err != nil || !live {
		return err
	}
	u.count.Dropped, u.count.Bytes, u.count.Files = true, 0, 0
	u.dirty = true
	u.enqueueGC(gcDrop, 0, gcTask{})
	u.del(u.inodeKey(meta.RootIno))
	return u.commit()
}

// Queued gives the first layer with a number of at least from that has work
// waiting in the queue.
func Queued(v kv.View, from meta.LayerID) (layer meta.LayerID, ok bool, err error) {
	err = v.Scan(key(prefixQueue, uint64(from)), []byte{prefixQueue + 1}, func(k, val []byte) bool {
		layer, ok = meta.LayerID(keyInt(k, 0)), len(val) > 0 // not a tombstone
		return !ok
	})
	return layer, ok, err
}

// ReclaimStep works off the queue of the drive, touching about budget keys: at
// least one item is done, and the last one begun is finished. done: nothing is
// left in the queue.
func (s Space) ReclaimStep(tx kv.Tx, st Stamp, budget int) (done bool, err error) {
	return s.ReclaimWithin(tx, st, &budget)
}

// ReclaimWithin is ReclaimStep for a budget that several drives share. It subtracts what it uses.
func (s Space) ReclaimWithin(tx kv.Tx, st Stamp, budget *int) (done bool, err error) {
	for *budget > 0 {
		var k []byte
		var d gcTask
		var failed error
		lo := key(prefixQueue, uint64(s.Layer))
		u := s.newUnit(tx, st)
		err := u.tx.Scan(lo, kv.PrefixEnd(lo), func(key, val []byte) bool {
			k = append(k, key...)
			failed = decode(key, val, &d)
			return false
		})
		if err == nil {
			err = failed
		}
		if err != nil || k == nil {
			return k == nil, err
		}
		kind, id, ok := splitGCKey(k)
		if !ok {
			return false, fail("tree.reclaim", errs.Corrupt, "queue key %q", k)
		}
		r := &reclaim{unit: u, key: k, id: id, task: d, budget: *budget}
		if _, err := get(u.tx, s.counterKey(), &r.count); err != nil {
			return false, err
		}
		if err := r.step(kind); err != nil {
			return false, err
		}
		if err := r.commit(); err != nil {
			return false, err
		}
		*budget = r.budget - 1
		if r.retired {
			return true, s.retire(tx)
		}
	}
	layer, more, err := Queued(tx, s.Layer)
	return !more || layer != s.Layer, err
}

// reclaim is one step of one garbage collection task.
type reclaim struct {
	*unit
	key    []byte
	id     uint64
	task   gcTask
	budget int // keys that may still be touched

	retired bool // the rest of the layer is left to package layers
}

func (r *reclaim) step(kind uint8) error {
	switch kind {
	case gcDrop:
		return r.dropLayer()
	case gcSession:
		return r.unpinSession()
	case gcTrim:
		return r.trim()
	case gcContent:
		return r.wipeContent()
	case gcInherit:
		return r.dropInheritedOrphans()
	case gcXattrs:
		return r.finish(r.wipe(r.xattrKey(meta.Ino(r.id), "")))
	}
	return fail("tree.reclaim", errs.Corrupt, "debt of kind %d", kind)
}

// finish removes the task once its work is done.
func (r *reclaim) finish(done bool, err error) error {
	if done && err == nil {
		r.del(r.key)
	}
	return err
}

// wipe deletes keys that begin with prefix, as many as the budget allows.
func (r *reclaim) wipe(prefix []byte) (done bool, err error) {
	done = true
	err = r.tx.Scan(prefix, kv.PrefixEnd(prefix), func(k, _ []byte) bool {
		if done = r.budget > 0; !done {
			return false
		}
		r.budget--
		r.del(append([]byte(nil), k...))
		return true
	})
	return done, err
}

func (r *reclaim) wipeContent() error {
	end, tombstones, err := r.reach(r.id, r.task.Next, meta.MaxSize, r.budget)
	if err != nil {
		return err
	}
	done, err := r.wipeExtents(r.extentKey(r.id, r.task.Next), r.extentKey(r.id, end))
	r.budget -= tombstones
	if err == nil && !done && r.layered != nil { // the next step must not pass these tombstones
		r.set(r.key, encode(&gcTask{Next: keyInt(r.edits[len(r.edits)-1].key, 2)}))
	} else if err == nil && end < meta.MaxSize {
		r.set(r.key, encode(&gcTask{Next: end}))
	}
	return r.finish(done && end == meta.MaxSize, err)
}

// wipeExtents deletes extents in a range of keys and lets go of their blocks.
func (r *reclaim) wipeExtents(lo, hi []byte) (done bool, err error) {
	done = true
	var failed error
	err = r.tx.Scan(lo, hi, func(k, val []byte) bool {
		if done = r.budget > 0; !done {
			return false
		}
		var e extent
		if e, failed = decodeExtent(k, val); failed != nil {
			return false
		}
		r.del(append([]byte(nil), k...))
		r.release(&e)
		return true
	})
	if err == nil {
		err = failed
	}
	return done && err == nil, err
}

// release notes that e goes and pays for the keys that this touches: the
// extent, and its block's record, freed record and repair entries.
func (r *reclaim) release(e *extent) {
	r.budget--
	if e.Kind == meta.ExtentBlock {
		r.deltas = append(r.deltas, delta{e.Block, -int64(e.Len)})
		r.budget -= 2
	}
}

// unpinSession takes the remaining pins of a session off.
func (r *reclaim) unpinSession() error {
	session := meta.SessionID(r.id)
	inos, more, err := r.pinned(r.tx, session, max(1, r.budget/4))
	if err != nil {
		return err
	}
	if !more {
		r.del(r.key)
	}
	for _, ino := range inos {
		r.budget -= 4
		if err := r.unpin(r.store, r.st, session, ino); err != nil {
			return err
		}
	}
	return nil
}

// trim deletes dead extents of a living file.
func (r *reclaim) trim() error {
	n, err := r.load(meta.Ino(r.id))
	if errs.Is(err, errs.Stale) || (err == nil && n.Trim.To == 0) {
		return r.finish(true, nil) // the file died or was emptied meanwhile
	}
	if err != nil {
		return err
	}
	next, limit := r.task.Next, max(1, r.budget/3)
	end, tombstones, err := r.reach(n.Content, next, n.Trim.To, limit)
	if err != nil {
		return err
	}
	found, more, err := r.collectUpTo(r.tx, &n.inode, next, r.upTo(end), limit, func(e *extent) bool {
		return e.isTrimmed(n.Trim) || e.Off < n.Trim.To
	})
	if err != nil {
		return err
	}
	r.budget -= tombstones
	var ch change
	for i := range found {
		next = found[i].end()
		r.budget -= 3
		if found[i].isTrimmed(n.Trim) {
			ch.drop = append(ch.drop, found[i])
		}
	}
	r.execute(n, ch, nil)
	n.dirty = true
	if !more && end < n.Trim.To {
		next, more = max(next, end), true
	}
	if more {
		r.set(r.key, encode(&gcTask{Next: next}))
		return nil
	}
	n.Trim = trim{}
	return r.finish(true, nil)
}

// dropLayer deletes everything of a layer: content first, so that blocks are
// freed, the counters last.
func (r *reclaim) dropLayer() error {
	if r.layered != nil {
		return r.retireLayer()
	}
	lo := key(prefixExtent, uint64(r.Layer))
	if done, err := r.wipeExtents(lo, kv.PrefixEnd(lo)); err != nil || !done {
		return err
	}
	if done, err := r.dropOrphans(); err != nil || !done {
		return err
	}
	for _, prefix := range [...]byte{prefixEntry, prefixXattr, prefixParent, prefixInode} {
		if done, err := r.wipe(key(prefix, uint64(r.Layer))); err != nil || !done {
			return err
		}
	}
	if done, err := r.wipe(r.quotaKeys()); err != nil || !done {
		return err
	}
	// The task for the layer itself is the first in its queue. The other tasks were
	// among the keys just deleted.
	done, err := r.wipe(key(prefixQueue, uint64(r.Layer)))
	if err != nil {
		return err
	}
	if !done {
		r.set(r.key, encode(&r.task))
		return nil
	}
	r.del(r.counterKey())
	return nil
}

// dropOrphans deletes orphan records with their pins.
func (r *reclaim) dropOrphans() (bool, error) {
	limit := max(1, r.budget/2)
	list, err := r.Orphans(r.store, 0, limit)
	if err != nil {
		return false, err
	}
	for _, o := range list {
		r.budget -= 1 + len(o.Pins)
		r.del(r.orphanKey(o.Ino))
		r.del(r.unresolvedKey(o.Since, o.Ino))
		if o.retention != 0 {
			r.del(r.pinKey(o.retention, o.Ino))
		}
		for _, session := range o.Pins {
			r.del(r.pinKey(session, o.Ino))
		}
	}
	return len(list) < limit, nil
}

// retireLayer is dropLayer for a layer that forks may read. It only ends the orphans and the queue.
func (r *reclaim) retireLayer() error {
	done, err := r.dropOrphans()
	if err != nil || !done {
		return err
	}
	r.budget = max(r.budget, 2) // for this task and another
	r.retired, err = r.wipe(key(prefixQueue, uint64(r.Layer)))
	if !r.retired {
		r.set(r.key, encode(&r.task))
	}
	return err
}

// dropInheritedOrphans deletes the next orphan of a fork's base. No session of the fork has it open.
func (r *reclaim) dropInheritedOrphans() error {
	list, err := r.Orphans(r.tx, meta.Ino(r.task.Next), 1)
	if err != nil || len(list) == 0 {
		return r.finish(true, err)
	}
	ino := list[0].Ino
	r.budget -= 4
	r.enqueueGC(gcInherit, 0, gcTask{Next: uint64(ino)})
	sharing, err := r.layered.SharingOf(r.orphanKey(ino))
	if err != nil || sharing != layers.Inherited {
		return err
	}
	return r.settle(ino, orphan{Resolved: true})
}

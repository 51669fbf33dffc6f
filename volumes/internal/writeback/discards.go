package writeback

import (
	"cmp"
	"encoding/binary"
	"slices"

	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/errs"
	"agentdrive/internal/rangeset"
)

// The journal has an entry for each change of the discarded ranges: its number, offset and end.
const (
	journalVersion = 1
	entryBytes     = 24

	kindDiscarded   shmstore.Kind = 1
	kindOverwritten shmstore.Kind = 2
)

// discards are the ranges that read as zeros, but are not yet holes in the file. They
// outlive the daemon, because the kernel also zeroes ranges by discarding them.
type discards struct {
	recent rangeset.Set
	batch  rangeset.Set // being punched; none of it was written since startBatch

	journal *shmstore.Store // or nil
	entries []shmstore.Ref  // oldest first
	last    uint64          // number of the newest entry
}

// load takes over the entries of a previous daemon.
func (d *discards) load() error {
	type entry struct {
		ref    shmstore.Ref
		kind   shmstore.Kind
		number uint64
		rangeset.Range
	}
	var all []entry
	err := d.journal.Scan(func(ref shmstore.Ref, kind shmstore.Kind, b []byte) error {
		if len(b) != entryBytes {
			return errs.E("volume", errs.Corrupt, "the journal of discards", nil)
		}
		order := binary.BigEndian
		all = append(all, entry{ref, kind, order.Uint64(b), rangeset.Range{Off: order.Uint64(b[8:]), End: order.Uint64(b[16:])}})
		return nil
	})
	slices.SortFunc(all, func(a, b entry) int { return cmp.Compare(a.number, b.number) })
	for _, e := range all {
		if e.kind == kindDiscarded {
			d.recent.Add(e.Range)
		} else {
			d.recent.Remove(e.Range)
		}
		d.entries, d.last = append(d.entries, e.ref), e.number
	}
	return err
}

func (d *discards) record(kind shmstore.Kind, r rangeset.Range) {
	d.journal.Update(func(tx *shmstore.Tx) {
		d.last++
		var entry []byte
		for _, n := range []uint64{d.last, r.Off, r.End} {
			entry = binary.BigEndian.AppendUint64(entry, n)
		}
		d.entries = append(d.entries, tx.Put(kind, entry, nil))
	})
}

// backlog measures the memory that a fold would free.
func (d *discards) backlog() int { return max(len(d.entries), d.recent.Len()+d.batch.Len()) }

func (d *discards) add(r rangeset.Range) {
	d.recent.Add(r)
	d.record(kindDiscarded, r)
}

func (d *discards) overwrite(r rangeset.Range) {
	inRecent, inBatch := d.recent.Remove(r), d.batch.Remove(r)
	if inRecent || inBatch {
		d.record(kindOverwritten, r)
	}
}

func (d *discards) within(r rangeset.Range) []rangeset.Range {
	return append(d.recent.Within(r), d.batch.Within(r)...)
}

// startBatch moves all ranges to the batch, and returns the argument of endBatch.
func (d *discards) startBatch() (entries int) {
	for r, ok := d.recent.First(); ok; r, ok = d.recent.First() {
		d.recent.Remove(r)
		d.batch.Add(r)
	}
	return len(d.entries)
}

// endBatch is called once the batch is empty.
func (d *discards) endBatch(entries int) {
	d.journal.Update(func(tx *shmstore.Tx) {
		for _, ref := range d.entries[:entries] {
			tx.Delete(ref)
		}
	})
	d.entries = slices.Delete(d.entries, 0, entries)
}

package history

import (
	"cmp"
	"fmt"
	"time"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// Expiry has two phases, so that no entry does unbounded work. Expire first advances First, which
// hides the old intervals from all queries at once. It then deletes them from Freed on, a budget of
// records in each entry. Deleting an interval releases its checkpoint, which frees the old file data.

// SetKeep turns a drive's history on, or changes how long it keeps changes. A keep of 0 turns the
// history off, and expires all of it. Times are in nanoseconds.
func SetKeep(tx kv.Tx, layer meta.LayerID, drive layers.Origin, keep, now int64) error {
	t, err := Find(tx, drive.Drive)
	if err != nil || t == nil && keep == 0 {
		return err
	}
	t = cmp.Or(t, &Timeline{Drive: drive.Drive, Layer: layer, Freed: 1, First: 1, Next: 1})
	if !t.IsOn() && keep > 0 {
		at, err := layers.AddPin(tx, layer, drive)
		if err == nil {
			err = layers.StartStamping(tx, layer)
		}
		if err != nil {
			return err
		}
		r := NewRecorder(tx, t, now, nil)
		t.Changed, t.Expired, t.Shortened = r.now, 0, 0
		r.addCheckpoint(checkpoint{Pin: at.Pin, Changed: r.now, Taken: r.now})
	}
	t.Keep = time.Duration(keep)
	if keep == 0 {
		t.First, t.MaxBytes = t.Last+1, 0
	}
	t.save(tx)
	return nil
}

// SetMaxBytes sets the limit of a history that is on. The leader enforces it with Expire.
func (t *Timeline) SetMaxBytes(tx kv.Tx, limit uint64) {
	t.MaxBytes = limit
	t.save(tx)
}

// Warning tells the user that the history was cut early, so that it lacks changes which are younger than Keep.
// It returns "" if there was no cut, or if the lost changes would have expired by now anyway.
func (t *Timeline) Warning(now int64) string {
	if !t.IsOn() || t.Shortened == 0 || now-t.Shortened > int64(t.Keep) {
		return ""
	}
	why := "a disk was nearly full"
	if t.MaxBytes > 0 {
		why = fmt.Sprintf("it exceeded its limit of %d bytes or %s", t.MaxBytes, why)
	}
	return fmt.Sprintf("the history was cut at %s, because %s; changes up to %s cannot be undone", formatTime(t.Shortened), why, formatTime(t.Expired))
}

// firstKept returns the oldest interval that may have a change at or after the time from.
// It returns Last+1 if even the newest interval has only older changes.
func (t *Timeline) firstKept(v kv.View, from int64) (uint64, error) {
	if t.Records > 0 && t.Changed < from {
		return t.Last + 1, nil
	}
	next, err := t.search(v, func(cp checkpoint) bool { return cp.Changed >= from })
	return t.startOf(v, max(next-1, t.First), err)
}

// startOf returns the first interval of the merge to which the interval n belongs, or n itself.
// A merge expires and is selected only as a whole. If err is not nil, startOf returns it.
func (t *Timeline) startOf(v kv.View, n uint64, err error) (uint64, error) {
	for ; err == nil && n > t.First; n-- {
		var cp checkpoint
		if cp, err = t.checkpoint(v, n); !cp.Continues {
			break
		}
	}
	return n, err
}

// NeedsExpiry reports whether Expire has work to do.
func (t *Timeline) NeedsExpiry(v kv.View, before int64) (bool, error) {
	if !t.IsOn() || t.Freed < t.First {
		return t.Freed < t.First, nil
	}
	first, err := t.firstKept(v, before)
	return first > t.First, err
}

// Expire gives up the intervals that have no change at or after the time before, and deletes about budget
// records. early says that the reason is a full disk or MaxBytes, and not Keep.
func (t *Timeline) Expire(tx kv.Tx, before, now int64, early bool, budget int) error {
	if t.IsOn() {
		first, err := t.firstKept(tx, before)
		if first > t.Last && err == nil {
			err = NewRecorder(tx, t, now, nil).beginInterval()
		}
		cp, checkpointErr := t.checkpoint(tx, first)
		if err := cmp.Or(err, checkpointErr); err != nil {
			return err
		}
		if first > t.First {
			t.First, t.Expired = first, cp.Changed
			if early {
				t.Shortened = now
			}
		}
	}
	for ; t.Freed < t.First && budget > 0; budget-- {
		if err := t.free(tx, &budget); err != nil {
			return err
		}
	}
	t.save(tx)
	return nil
}

// DeleteIfEmpty deletes the head record of a history that is off, once its last interval has gone.
// A later history of the drive would then use the same IDs again.
func (t *Timeline) DeleteIfEmpty(tx kv.Tx) {
	if t.Freed > t.Last {
		tx.Delete(key(kindHead, t.Drive))
	}
}

// free deletes the interval Freed with its checkpoint, and subtracts its records from budget.
// An interval has at most a few more than maxRecords.
func (t *Timeline) free(tx kv.Tx, budget *int) error {
	cp, checkpointErr := t.checkpoint(tx, t.Freed)
	end, err := t.start(tx, t.Freed+1)
	err = cmp.Or(checkpointErr, err)
	for number := cp.Start / pageRecords; number*pageRecords < end && err == nil; number++ {
		err = t.freeRecords(tx, number, end)
	}
	for segment := cp.Start / segmentRecords; segment < end/segmentRecords && err == nil; segment++ {
		err = t.deleteIndex(tx, segment)
	}
	if err != nil {
		return err
	}
	*budget -= int(end - cp.Start)
	tx.Delete(t.checkpointKey(t.Freed))
	t.Freed++
	return layers.Release(tx, layers.Point{Layer: t.Layer, Pin: cp.Pin})
}

// freeRecords deletes the records of a page whose position is below end.
func (t *Timeline) freeRecords(tx kv.Tx, number, end uint64) error {
	p, err := t.loadPage(tx, number)
	for ; err == nil && len(p.records) > 0 && p.records[0].position < end; p.records = p.records[1:] {
		t.Entries--
		if r := &p.records[0]; r.Op == meta.Written {
			var last uint64
			if last, err = t.lastWritePosition(tx, r.path()); last == r.position {
				tx.Delete(t.writeKey(r.path()))
			}
		}
	}
	if err == nil {
		t.savePage(tx, p)
	}
	return err
}

// Middle returns a time for Expire that gives up the older half of the intervals, and at least one.
// The middle of the history's time span would not do, because its older half may have no change.
func (t *Timeline) Middle(v kv.View) (int64, error) {
	for n := (t.First+t.Last)/2 + 1; n <= t.Last; n++ {
		if cp, err := t.checkpoint(v, n); err != nil || !cp.Continues {
			return cp.Changed + 1, err
		}
	}
	return t.Changed + 1, nil
}

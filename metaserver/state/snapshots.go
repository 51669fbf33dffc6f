package state

import (
	"cmp"
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// Snapshot is a name for a pin of a drive's layer.
type Snapshot struct {
	meta.SnapshotInfo
	At      layers.Point
	Request uint64
	// Reader is the read-only fork through which it is mounted. InitFork creates it at the first mount.
	// Later snapshots have higher numbers in it.
	Reader meta.DriveID
}

// Wire codes the fields in order.
func (x *Snapshot) Wire(c *wire.Coder) {
	c.String(&x.Name)
	c.I64(&x.Created)
	c.U64(&x.Bytes)
	c.U64(&x.Files)
	c.Bool(&x.Scheduled)
	c.String(&x.Note)
	x.At.Wire(c)
	c.U64(&x.Request)
	wire.Uint(c, &x.Reader)
}

// Space returns the files of the snapshot.
func (x *Snapshot) Space() tree.Space { return spaceAt(x.At) }

func spaceAt(p layers.Point) tree.Space { return tree.Space{Layer: p.Layer, Pin: p.Pin} }

func keySnapshot(d meta.DriveID, name string) []byte {
	return append(key64(spaceSnapshot, uint64(d)), name...)
}
func keyLastSnapshot() []byte           { return append(prefix(spaceCounter), "last-snapshot"...) }
func keySchedule(d meta.DriveID) []byte { return key64(spaceSchedule, uint64(d)) }

// snapshotNumbers separates the number in a meta.SnapshotDrive from the group that took the snapshot.
const snapshotNumbers = 1 << 40

// Snapshots lists the snapshots of a drive, oldest first.
func Snapshots(v kv.View, d meta.DriveID) (list []Snapshot, err error) {
	err = scanRecords(v, keySnapshot(d, ""), func(s *Snapshot) bool {
		list = append(list, *s)
		return true
	})
	slices.SortFunc(list, func(a, b Snapshot) int { return cmp.Compare(a.Reader%snapshotNumbers, b.Reader%snapshotNumbers) })
	return list, err
}

// LiveDrive is LoadDrive for a drive that is neither deleted nor a snapshot.
func LiveDrive(v kv.View, id meta.DriveID) (DriveState, error) {
	d, err := LoadDrive(v, id)
	switch {
	case err == nil && d.Dropped:
		err = errs.E("", errs.NotExist, fmt.Sprintf("drive %q was deleted", d.Name), nil)
	case err == nil && id.IsSnapshot():
		err = errReadOnlySnapshot(&d)
	}
	return d, err
}

func errReadOnlySnapshot(d *DriveState) error {
	return errs.E("", errs.ReadOnly, fmt.Sprintf("%q is a snapshot, which cannot be changed", d.Name), nil).
		WithHint("use it read-only, or make a copy with `agentdrive drive fork`")
}

// FindSnapshot reads a snapshot and its drive; errs.NotExist if either is missing.
func FindSnapshot(v kv.View, drive meta.DriveID, name string) (d DriveState, s Snapshot, err error) {
	d, err = LiveDrive(v, drive)
	if err != nil {
		return d, s, err
	}
	ok, err := load(v, keySnapshot(drive, name), &s)
	if !ok && err == nil {
		err = errs.E("", errs.NotExist, fmt.Sprintf("drive %q has no snapshot %q", d.Name, name), nil).
			WithHint("list its snapshots with: agentdrive drive snapshots " + d.Name)
	}
	return d, s, err
}

// CreateSnapshot names the present state of a drive. The leader first has all mounts flush.
type CreateSnapshot struct {
	Drive     meta.DriveID
	Name      string
	Note      string
	Request   uint64 // if not 0, a snapshot with the same name and Request is no error
	Scheduled bool   // does nothing if the drive is unchanged since its last scheduled snapshot
}

// Wire codes the fields in order.
func (x *CreateSnapshot) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.String(&x.Name)
	c.String(&x.Note)
	c.U64(&x.Request)
	c.Bool(&x.Scheduled)
}

func (x *CreateSnapshot) barriers() (flush, recall meta.DriveID) { return x.Drive, 0 }

func (x *CreateSnapshot) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	d, driveErr := LiveDrive(tx, x.Drive)
	existing, listErr := Snapshots(tx, x.Drive)
	last, counterErr := loadCounter(tx, keyLastSnapshot())
	if err := cmp.Or(driveErr, listErr, counterErr); err != nil {
		return nil, err
	}
	if needed, err := x.isNeeded(tx, &d, existing); err != nil || !needed {
		return nil, err
	}
	at, err := d.pin(tx)
	if err != nil {
		return nil, err
	}
	s := Snapshot{
		SnapshotInfo: meta.SnapshotInfo{Name: x.Name, Created: st.Now, Scheduled: x.Scheduled, Note: x.Note},
		At:           at, Request: x.Request, Reader: meta.SnapshotDrive(m.Group, last+1),
	}
	s.Bytes, s.Files, err = d.Space().Stats(tx)
	storeCounter(tx, keyLastSnapshot(), last+1)
	store(tx, keySnapshot(d.ID, s.Name), &s)
	return nil, err
}

func (x *CreateSnapshot) isNeeded(v kv.View, d *DriveState, existing []Snapshot) (bool, error) {
	var lastScheduled layers.Point
	for _, s := range existing {
		switch {
		case s.Name == x.Name && x.Request != 0 && s.Request == x.Request:
			return false, nil
		case s.Name == x.Name:
			return false, errs.E("", errs.Exist, fmt.Sprintf("drive %q already has a snapshot %q", d.Name, x.Name), nil).
				WithHint(fmt.Sprintf("choose another name, or run: agentdrive drive delete %s@%s", d.Name, x.Name))
		case s.Scheduled:
			lastScheduled = s.At
		}
	}
	if len(existing) >= meta.MaxSnapshots {
		return false, errs.E("", errs.TooBig, fmt.Sprintf("drive %q has %d snapshots, which is the limit", d.Name, len(existing)), nil).
			WithHint("delete some with: agentdrive drive delete " + d.Name + "@SNAPSHOT")
	}
	if x.Scheduled && lastScheduled.Pin != 0 {
		return layers.ChangedSince(v, lastScheduled)
	}
	return true, nil
}

// pin returns a reference to the drive's present state.
func (x *DriveState) pin(tx kv.Tx) (layers.Point, error) {
	log, err := OpenWriteLog(tx, x.ID)
	if err == nil && log.IsOpen() { // the file alone may lack flushed changes
		err = errs.E("", errs.Unavailable, "the write log of the volume is still open", nil)
	}
	if err := cmp.Or(err, CheckNotMerging(tx, x.ID)); err != nil {
		return layers.Point{}, err
	}
	return layers.AddPin(tx, x.Layer, layers.Origin{Drive: x.ID, Name: x.Name})
}

// DeleteSnapshot deletes a snapshot and its Reader. Unless Force, errs.Busy while it is mounted.
type DeleteSnapshot struct {
	Drive meta.DriveID
	Name  string
	Force bool
	// Reader must be the snapshot's. It tells the leader whose sessions end.
	Reader meta.DriveID
}

// Wire codes the fields in order.
func (x *DeleteSnapshot) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.String(&x.Name)
	c.Bool(&x.Force)
	wire.Uint(c, &x.Reader)
}

func (x *DeleteSnapshot) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	_, s, err := FindSnapshot(tx, x.Drive, x.Name)
	if err != nil || s.Reader != x.Reader { // it was deleted already, and its name used again
		return nil, err
	}
	if _, err := (&DropDrive{Drive: s.Reader, Force: x.Force}).apply(m, tx, st); err != nil {
		return nil, err
	}
	tx.Delete(keySnapshot(x.Drive, x.Name))
	return nil, layers.Release(tx, s.At)
}

// dropSnapshots deletes the snapshots and the schedule of a drive, or nothing if one is mounted.
func (m *Machine) dropSnapshots(tx kv.Tx, st tree.Stamp, d *DriveState) error {
	if m.version < meta.GateForks || d.ID.IsSnapshot() {
		return nil
	}
	list, listErr := Snapshots(tx, d.ID)
	sessions, err := Sessions(tx)
	if err := cmp.Or(listErr, err); err != nil {
		return err
	}
	for _, s := range list {
		if slices.ContainsFunc(sessions, func(se Session) bool { return se.Drive == s.Reader && se.Client.Dir != meta.GatewayDir }) {
			return errs.E("drive.delete", errs.Busy, fmt.Sprintf("snapshot %s@%s is mounted", d.Name, s.Name), nil).
				WithHint("unmount it first, or use --force to end its mounts")
		}
	}
	for _, s := range list {
		if _, err := (&DeleteSnapshot{Drive: d.ID, Name: s.Name, Reader: s.Reader}).apply(m, tx, st); err != nil {
			return err
		}
	}
	return nil
}

// SetSchedule replaces a drive's schedule. It is also the stored record.
type SetSchedule struct {
	Drive meta.DriveID
	meta.Schedule
}

// Wire codes the fields in order.
func (x *SetSchedule) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.I64((*int64)(&x.Every))
	c.U32(&x.Keep)
}

func (x *SetSchedule) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	_, err := LiveDrive(tx, x.Drive)
	if err == nil && x.Every == 0 {
		tx.Delete(keySchedule(x.Drive))
	} else if err == nil {
		store(tx, keySchedule(x.Drive), x)
	}
	return nil, err
}

// ScheduleOf reads a drive's schedule, which is zero if it has none.
func ScheduleOf(v kv.View, d meta.DriveID) (meta.Schedule, error) {
	var rec SetSchedule
	_, err := load(v, keySchedule(d), &rec)
	return rec.Schedule, err
}

// Schedules lists the schedules of the group's drives.
func Schedules(v kv.View) (list []SetSchedule, err error) {
	err = scanRecords(v, prefix(spaceSchedule), func(s *SetSchedule) bool {
		list = append(list, *s)
		return true
	})
	return list, err
}

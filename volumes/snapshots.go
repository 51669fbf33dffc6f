package volumes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Consistency says in what state a snapshot or a fork found its volume.
type Consistency string

// Kinds of snapshots.
const (
	TakenDetached Consistency = "detached" // as its last holder left it
	TakenFrozen   Consistency = "frozen"   // a clean filesystem with all completed writes
	TakenLive     Consistency = "crash"    // as after a power cut: all flushed writes and discards
)

// Snapshot is a past state of a volume.
type Snapshot struct {
	Name        string      `json:"name"`
	Created     time.Time   `json:"created"`
	Size        uint64      `json:"size"`
	Used        uint64      `json:"used"` // bytes stored, most of them shared
	Consistency Consistency `json:"consistency"`
	// Frees is the bytes that deleting it frees. Only Catalog.Space sets it, unless the servers are too old.
	Frees *uint64 `json:"frees,omitempty"`

	note snapshotNote
}

// snapshotNote is the part of a volume's state that is not in its drive.
type snapshotNote struct {
	Size           uint64      `json:"size"`
	FilesystemSize uint64      `json:"filesystemSize"`
	Consistency    Consistency `json:"consistency"`
}

func decodeSnapshot(info meta.SnapshotInfo) (Snapshot, error) {
	s := Snapshot{Name: info.Name, Created: time.Unix(0, info.Created).UTC(), Used: info.Bytes}
	if err := json.Unmarshal([]byte(info.Note), &s.note); err != nil {
		return s, errs.E("", errs.Corrupt, "the note of snapshot "+info.Name, err)
	}
	s.Size, s.Consistency = s.note.Size, s.note.Consistency
	return s, nil
}

// explain rewords an error about the volume's hidden drive.
func (v *Volume) explain(err error) error {
	if err == nil || !strings.Contains(err.Error()+errs.HintOf(err), v.driveName()) {
		return err
	}
	words := strings.NewReplacer(v.driveName(), v.Name, "agentdrive", "agentdrive", `drive "`, `volume "`, " drive ", " volume ")
	return errs.E("", errs.KindOf(err), words.Replace(err.Error()), nil).WithHint(words.Replace(errs.HintOf(err)))
}

// checkSettled refuses a volume that is being created, deleted or rolled back.
func (v *Volume) checkSettled() error { return (&OpenOptions{Steal: true}).admit(v) }

func (v *Volume) errRollingBack() error {
	return errs.E("", errs.Busy, "volume "+v.Name+" is being rolled back to "+v.Status.RollingBack, nil).
		WithHint(fmt.Sprintf("wait; if that was interrupted, run: agentdrive volume rollback %s --at %s", v.Name, v.Status.RollingBack))
}

// Snapshot records the state of a volume, which may be attached.
func (c *Catalog) Snapshot(ctx context.Context, ref Ref, name string) (Snapshot, error) {
	v, err := c.Get(ctx, ref)
	if err := cmp.Or(meta.CheckSnapshotName(name), err); err != nil {
		return Snapshot{}, err
	}
	var info meta.SnapshotInfo
	_, err = c.capture(ctx, v, func(note snapshotNote) error {
		text, err := json.Marshal(note)
		if err == nil {
			info, err = c.meta.CreateSnapshot(ctx, v.driveName(), name, string(text))
		}
		return err
	})
	if err == nil {
		return decodeSnapshot(info)
	}
	if info.Name != "" { // its note may be wrong
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		err = errors.Join(err, c.meta.DeleteSnapshot(ctx, v.driveName(), name, false))
	}
	return Snapshot{}, v.explain(err)
}

// Snapshots lists the snapshots of a volume, oldest first.
func (c *Catalog) Snapshots(ctx context.Context, ref Ref) ([]Snapshot, error) {
	v, err := c.Get(ctx, ref)
	if err != nil {
		return nil, err
	}
	return c.snapshotsOf(ctx, v)
}

func (c *Catalog) snapshotsOf(ctx context.Context, v *Volume) ([]Snapshot, error) {
	family, err := c.meta.History(ctx, v.driveName(), false)
	if err != nil {
		return nil, v.explain(err)
	}
	return decodeSnapshots(family)
}

func decodeSnapshots(family meta.DriveHistory) (list []Snapshot, err error) {
	list = make([]Snapshot, len(family.Snapshots))
	for i, info := range family.Snapshots {
		if list[i], err = decodeSnapshot(info); err != nil {
			return nil, err
		}
		if frees, ok := family.SnapshotFrees[info.Name]; ok {
			list[i].Frees = &frees
		}
	}
	return list, nil
}

func (c *Catalog) findNote(ctx context.Context, v *Volume, snapshot string) (snapshotNote, error) {
	list, err := c.snapshotsOf(ctx, v)
	if err != nil {
		return snapshotNote{}, err
	}
	for _, s := range list {
		if s.Name == snapshot {
			return s.note, nil
		}
	}
	return snapshotNote{}, errs.E("", errs.NotExist, fmt.Sprintf("volume %s has no snapshot %.70q", v.Name, snapshot), nil).
		WithHint("list them with `agentdrive volume snapshots " + v.Name + "`")
}

// DeleteSnapshot deletes a snapshot, but not its forks.
func (c *Catalog) DeleteSnapshot(ctx context.Context, ref Ref, name string) error {
	v, err := c.Get(ctx, ref)
	if err := cmp.Or(meta.CheckSnapshotName(name), err); err != nil {
		return err
	}
	if v.Status.RollingBack == name {
		return v.errRollingBack()
	}
	return v.explain(c.meta.DeleteSnapshot(ctx, v.driveName(), name, false))
}

// Rollback returns a detached volume to a snapshot. The volume keeps its size and all its
// snapshots. A refusal changes nothing. After an interruption it cannot be attached until the call is repeated.
func (c *Catalog) Rollback(ctx context.Context, ref Ref, snapshot string) (*Volume, error) {
	v, err := c.beginRollback(ctx, ref, snapshot)
	if err != nil {
		return nil, err
	}
	note, failure := c.findNote(ctx, v, snapshot)
	found := failure == nil
	if found {
		_, failure = c.meta.Rollback(ctx, v.driveName(), snapshot)
	}
	applied, known := failure == nil, ignoreNotExist(failure) == nil
	if !known && found && isRefusal(failure) && ctx.Err() == nil {
		// An earlier attempt may have got further than this one.
		diff, err := c.meta.Diff(ctx, v.driveName()+"@"+snapshot, v.driveName(), "", "")
		applied, known = len(diff.Changes) == 0, err == nil
	}
	if !known { // the drive may be in either state
		return nil, errs.E("", errs.KindOf(failure), "the rollback of volume "+v.Name+" is unfinished", v.explain(failure)).
			WithHint("repeat it; until then the volume cannot be attached")
	}
	done, err := c.endRollback(ctx, v, func(now *Volume) {
		if applied {
			now.Status.FilesystemSize, now.Meta.UpdatedAt = note.FilesystemSize, time.Now().UTC()
		}
	})
	if applied {
		return done, err
	}
	return done, errors.Join(v.explain(failure), err)
}

// isRefusal reports whether the servers have answered a call, so that it is no longer under way.
func isRefusal(err error) bool {
	return !slices.Contains([]errs.Kind{errs.Other, errs.Unavailable, errs.Timeout, errs.Interrupted}, errs.KindOf(err))
}

// beginRollback marks the volume. It also holds it, for programs that do not know the mark.
func (c *Catalog) beginRollback(ctx context.Context, ref Ref, snapshot string) (*Volume, error) {
	host, err := os.Hostname()
	if err := cmp.Or(meta.CheckSnapshotName(snapshot), err); err != nil {
		return nil, err
	}
	return c.modify(ctx, ref, func(v *Volume) error {
		if v.Status.RollingBack != snapshot {
			_, err := c.findNote(ctx, v, snapshot)
			if err := cmp.Or(v.checkSettled(), err); err != nil {
				return err
			}
			if v.Status.Holder != nil {
				return errs.E("", errs.Busy, fmt.Sprintf("volume %s cannot be rolled back while it is attached to %s", v.Name, v.Status.Holder), nil).
					WithHint("detach it first, or fork the snapshot instead")
			}
			if v.isReserved() {
				return v.errReserved("fork the snapshot instead")
			}
		}
		v.Status.RollingBack = snapshot
		v.Status.Holder = &Holder{
			Name: "a rollback", Host: host, Since: time.Now().UTC(), Token: NewToken(), Size: v.Spec.Size, Health: healthStarting,
		}
		return nil
	})
}

// endRollback removes the mark of beginRollback, in one step with the last change to the record.
func (c *Catalog) endRollback(ctx context.Context, v *Volume, change func(*Volume)) (*Volume, error) {
	return c.modify(ctx, v.Ref, func(now *Volume) error {
		if !now.heldBy(v.Status.Holder.Token) {
			return errFenced(v.Ref)
		}
		now.Status.Holder, now.Status.RollingBack = nil, ""
		change(now)
		return nil
	})
}

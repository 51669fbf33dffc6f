package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// If group 0 goes back to an older state, it forgets the latest drives. Their tokens stay valid,
// and their files stay in any drive group that did not go back.

// SkipDriveIDs keeps new drives from getting the ids of forgotten ones; group 0.
type SkipDriveIDs struct{}

// Wire codes nothing.
func (*SkipDriveIDs) Wire(*wire.Coder) {}

func (*SkipDriveIDs) apply(_ *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	return nil, skipCounter(tx, keyLastDrive(), st.Now)
}

// skipCounter also goes by the time, because an earlier skip may have been forgotten too.
func skipCounter(tx kv.Tx, key []byte, now int64) error {
	const minSkip = 1 << 24
	last, err := loadCounter(tx, key)
	if err == nil {
		storeCounter(tx, key, max(last+minSkip, uint64(max(now, 0)/1e6)))
	}
	return err
}

// Recovered says that group 0 may have missed changes. It skips the drive ids, map versions and
// placement epochs that those may have used, and cancels the deletions of drives, which their
// groups may have refused. From meta.ClusterV4 it skips the revisions of records too, and in a
// drive group the ids of snapshots.
type Recovered struct{}

// Wire codes nothing.
func (*Recovered) Wire(*wire.Coder) {}

func keyRecoveredDrive() []byte { return append(prefix(spaceCounter), "recovered-drive"...) }

func (*Recovered) apply(m *Machine, tx kv.Tx, st tree.Stamp) (meta.Result, error) {
	if m.version >= meta.GateIncarnations {
		if err := m.skipLostIDs(tx, st.Now); err != nil || m.Group != 0 {
			return nil, err
		}
	}
	// These count as pruned, so their blocks are looked for on all servers. Each takes space in every map.
	const skippedEpochs = 32
	drives, err := Drives(tx)
	last, lastErr := loadCounter(tx, keyLastDrive())
	epoch, epochErr := loadCounter(tx, keyPlacementEpoch())
	if err := cmp.Or(err, lastErr, epochErr); err != nil {
		return nil, err
	}
	for _, d := range drives {
		if d.Deleting {
			d.Deleting = false
			store(tx, keyDriveName(d.Name), &d)
		}
	}
	storeCounter(tx, keyRecoveredDrive(), last)
	storeCounter(tx, keyPlacementEpoch(), epoch+skippedEpochs)
	return nil, cmp.Or(newPlacement(tx), skipCounter(tx, keyMapVersion(), st.Now), skipCounter(tx, keyLastDrive(), st.Now))
}

// PredatesRecovery reports whether group 0 may have missed the deletion of a drive.
func PredatesRecovery(root kv.View, id meta.DriveID) (bool, error) {
	last, err := loadCounter(root, keyRecoveredDrive())
	return uint64(id) <= last, err
}

// LastDrive returns the highest id that group 0 has given out or skipped.
func LastDrive(root kv.View) (meta.DriveID, error) {
	last, err := loadCounter(root, keyLastDrive())
	return meta.DriveID(last), err
}

// CountUnlisted counts the drives of a group that have files and are not listed. An empty one
// can remain when a deletion overtakes a creation.
func CountUnlisted(v kv.View, listed func(DriveState) bool) (n int, err error) {
	drives, err := GroupDrives(v)
	for _, d := range drives {
		if d.Dropped || d.ID.IsSnapshot() || listed(d) {
			continue
		}
		if _, files, err := d.Space().Stats(v); err != nil {
			return 0, err
		} else if files > 1 {
			n++
		}
	}
	return n, err
}

// RelistDrive gives a forgotten drive its name back, or NAME-ID if that is taken; group 0.
type RelistDrive struct{ Drive }

func (x *RelistDrive) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d := x.Drive
	drives, err := Drives(tx)
	last, counterErr := loadCounter(tx, keyLastDrive())
	if err := cmp.Or(err, counterErr, CheckDriveName(d.Name)); err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(drives, func(other Drive) bool { return other.ID == d.ID }); i >= 0 {
		if drives[i].Group == d.Group {
			return nil, nil
		}
		return nil, errs.E("", errs.Exist, fmt.Sprintf("drive %q has the same id", drives[i].Name), nil).WithHint("fork that drive, and delete it")
	}
	hasName := func(other Drive) bool { return other.Name == d.Name }
	if slices.ContainsFunc(drives, hasName) {
		suffix := fmt.Sprintf("-%d", d.ID)
		d.Name = strings.TrimRight(d.Name[:min(len(d.Name), MaxDriveName-len(suffix))], "-") + suffix
	}
	if slices.ContainsFunc(drives, hasName) {
		return nil, errs.E("", errs.Exist, fmt.Sprintf("drive %q exists", d.Name), nil).WithHint("fork that drive, and delete it")
	}
	storeCounter(tx, keyLastDrive(), max(last, uint64(d.ID)))
	store(tx, keyDriveName(d.Name), &d)
	return nil, nil
}

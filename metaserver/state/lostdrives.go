package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
)

// If group 0 goes back to an older state, it forgets the latest drives. Their tokens stay valid,
// and their files stay in any drive group that did not go back.

// SkipDriveIDs keeps new drives from getting the ids of forgotten ones; group 0. It needs
// meta.ClusterV3. Result: *meta.EmptyResult.
type SkipDriveIDs struct{}

func (*SkipDriveIDs) internalKind() uint8 { return kindSkipDriveIDs }

// Wire codes nothing.
func (*SkipDriveIDs) Wire(*wire.Coder) {}

// skipDriveIDs also goes by the time, because an earlier skip may have been forgotten too.
func skipDriveIDs(tx kv.Tx, now int64) error {
	const minSkip = 1 << 24
	last, err := loadCounter(tx, keyLastDrive())
	if err == nil {
		storeCounter(tx, keyLastDrive(), max(last+minSkip, uint64(max(now, 0)/1e6)))
	}
	return err
}

// RelistDrive gives a forgotten drive its name back, or NAME-ID if that is taken; group 0. It
// needs meta.ClusterV3. Result: *meta.EmptyResult.
type RelistDrive struct{ Drive }

func (*RelistDrive) internalKind() uint8 { return kindRelistDrive }

func relistDrive(tx kv.Tx, d Drive) error {
	drives, err := Drives(tx)
	last, counterErr := loadCounter(tx, keyLastDrive())
	if err := cmp.Or(err, counterErr, CheckNotRestoring(tx), CheckDriveName(d.Name)); err != nil {
		return err
	}
	if i := slices.IndexFunc(drives, func(other Drive) bool { return other.ID == d.ID }); i >= 0 {
		if drives[i].Group == d.Group {
			return nil
		}
		return errs.E("", errs.Exist, fmt.Sprintf("drive %q has the same id", drives[i].Name), nil).WithHint("fork that drive, and delete it")
	}
	hasName := func(other Drive) bool { return other.Name == d.Name }
	if slices.ContainsFunc(drives, hasName) {
		suffix := fmt.Sprintf("-%d", d.ID)
		d.Name = strings.TrimRight(d.Name[:min(len(d.Name), MaxDriveName-len(suffix))], "-") + suffix
	}
	if slices.ContainsFunc(drives, hasName) {
		return errs.E("", errs.Exist, fmt.Sprintf("drive %q exists", d.Name), nil).WithHint("fork that drive, and delete it")
	}
	storeCounter(tx, keyLastDrive(), max(last, uint64(d.ID)))
	store(tx, keyDriveName(d.Name), &d)
	return nil
}

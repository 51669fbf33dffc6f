package state

import (
	"bytes"
	"encoding/binary"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/meta"
)

// driveKey says what a fork, a deletion, a move and a restore do with one kind of a drive's records.
// Rows have no field names, so an incomplete row does not compile.
type driveKey struct {
	keyForm
	fork     forkRule
	drop     dropRule
	move     moveRule
	restores restoreRule
}

// driveKeys lists the records whose keys have a drive's id. The files are in keys with a layer's id, which
// belong to the packages tree and layers. The first row that matches a key applies.
var driveKeys = append([]driveKey{
	{after([]byte(history.Heads)), notInherited, notDropped, movedActive, restored}, // dropHistory expires both
	{keyForm{[]byte{history.Prefix}, 2}, notInherited, notDropped, movedPassive, restored},
	{in(spaceDrive), notInherited, notDropped, movedActive, restored}, // Reclaim deletes it last
	{in(spaceSchedule), notInherited, dropAll, movedActive, restored},
	{in(spaceWriteLog), notInherited, dropAll, movedActive, notRestored},
	{in(spaceSnapshot), notInherited, notDropped, movedPassive, restored}, // dropSnapshots releases each
	{in(spaceTiers), forksOnly(copyTiers), dropTiers, movedPassive, notRestored},
	{in(spaceLimits), copyLimits, dropAll, movedPassive, restored},
	{in(spaceFeed), notInherited, dropAll, movedPassive, restored},
	{in(spaceFeedState), notInherited, dropAll, movedPassive, restored},
	{in(spaceRevoked), notInherited, dropAll, movedPassive, restored},
	{keyForm{prefix(spaceRevokedEnd), 2 + 8 + 2}, notInherited, notDropped, movedPassive, restored}, // they expire
	{in(spaceMergeReceipt), notInherited, dropReceipts, movedPassive, notRestored},
	{in(spaceMerge), notInherited, notDropped, notMoved, notRestored}, // a merge ends first
	{in(spacePatch), notInherited, notDropped, notMoved, notRestored},
	{in(spaceResidence), notInherited, notDropped, notMoved, restored},        // each group has its own
	{after(keySources()), forksOnly(copySource), dropAll, notMoved, restored}, // only a detached drive moves
	{after(keyDetaches()), notInherited, notDropped, notMoved, restored},      // the mirror's forks read both
	{after(keyServices()), notInherited, notDropped, movedPassive, restored},
	{after(keyAllPushed()), notInherited, notDropped, movedPassive, restored}, // Reclaim deletes them in pages
}, settingKeys()...)

// keyForm describes keys that start with a prefix, and have the drive's id at an offset.
type keyForm struct {
	prefix []byte
	idAt   int
}

func after(prefix []byte) keyForm { return keyForm{prefix, len(prefix)} }
func in(space byte) keyForm       { return after(prefix(space)) }

// forkRule gives a new fork, or the reader of a snapshot, its records.
type forkRule func(tx kv.Tx, parent, child meta.DriveID) error

func notInherited(kv.Tx, meta.DriveID, meta.DriveID) error { return nil }

func forksOnly(inherit forkRule) forkRule {
	return func(tx kv.Tx, parent, child meta.DriveID) error {
		if child.IsSnapshot() {
			return nil
		}
		return inherit(tx, parent, child)
	}
}

// dropRule deletes the records of a drive in DropDrive. own is the start of their keys, up to the drive's id.
type dropRule func(tx kv.Tx, d *DriveState, own []byte) error

func notDropped(kv.Tx, *DriveState, []byte) error       { return nil }
func dropAll(tx kv.Tx, _ *DriveState, own []byte) error { return wipe(tx, own) }

// moveRule says how the records get to another group. movekeys.go explains active and passive records.
type moveRule uint8

const (
	notMoved moveRule = iota
	movedPassive
	movedActive
)

// restoreRule says whether a restore takes the records from a backup.
type restoreRule bool

const restored, notRestored restoreRule = true, false

// driveKeyOf returns the row of a key, or nil.
func driveKeyOf(key []byte) *driveKey {
	for i := range driveKeys {
		if bytes.HasPrefix(key, driveKeys[i].prefix) {
			return &driveKeys[i]
		}
	}
	return nil
}

func inheritRecords(tx kv.Tx, parent, child meta.DriveID) error {
	for _, k := range driveKeys {
		if err := k.fork(tx, parent, child); err != nil {
			return err
		}
	}
	return nil
}

func dropRecords(tx kv.Tx, d *DriveState) error {
	for _, k := range driveKeys {
		if err := k.drop(tx, d, binary.BigEndian.AppendUint64(bytes.Clone(k.prefix), uint64(d.ID))); err != nil {
			return err
		}
	}
	return nil
}

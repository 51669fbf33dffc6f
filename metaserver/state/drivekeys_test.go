package state

import (
	"bytes"
	"encoding/binary"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metatest"
)

func TestEveryKeyOfADriveHasARow(t *testing.T) {
	const d = 0x1122334455
	samples := map[string][]byte{
		"keyBearerCutoffs": keyBearerCutoffs(d), "keyDetached": keyDetached(d), "keyDrive": keyDrive(d), "keyFeed": keyFeed(d, 1),
		"keyFeedState": keyFeedState(d), "keyLimits": keyLimits(d), "keyMerge": keyMerge(d), "keyMergeDetails": keyMergeDetails(d, 1),
		"keyMergeReceipt": keyMergeReceipt(d), "keyPatch": keyPatch(d, 1), "keyPatchEvents": keyPatchEvents(d), "keyPushed": keyPushed(d, "a"),
		"keyResidence": keyResidence(d), "keyRevoked": keyRevoked(d, [16]byte{}), "keyRevokedSerial": keyRevokedSerial(d), "keySchedule": keySchedule(d),
		"keyService": keyService(d), "keySetting": keySetting(d, "shared-pages"), "keySnapshot": keySnapshot(d, "s"), "keySource": keySource(d),
		"keyTiers": keyTiers(d), "keyWriteLog": keyWriteLog(d, 1), "keyWriteLogs": keyWriteLogs(d),
	}
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?m)^func (key\w+)\(.*DriveID.*\) \[\]byte`).FindAllSubmatch(source, -1) {
			key := samples[string(m[1])]
			if k := driveKeyOf(key); k == nil || binary.BigEndian.Uint64(key[k.idAt:]) != d {
				t.Errorf("%s: %s needs a row in driveKeys, and a sample in this test", file, m[1])
			}
		}
	}
}

func TestSettingsFollowTheirDrive(t *testing.T) {
	const drive, fork = 1, 9
	change := metatest.ChangeAllSettings()
	want := func(w *world, what string, d meta.DriveID, settings meta.Settings) {
		t.Helper()
		if got, err := SettingsOf(w.view(), d); err != nil || len(got.Differing(settings)) > 0 {
			t.Errorf("%s: got %+v, %v; want %+v", what, got, err, settings)
		}
	}
	from, to := newWorld(t, 2), newWorld(t, 1)
	for _, w := range []*world{from, to} {
		w.commit(&RaiseVersion{Version: meta.MaxClusterVersion})
	}
	from.commit(&InitDrive{Drive: drive, Name: "d"})
	from.commit(&SetSettings{drive, change})
	from.commit(&InitFork{Drive: fork, Name: "f", From: meta.Version{Drive: drive}})
	want(from, "fork", fork, change.To)

	restored, records := newWorld(t, 2), from.records()
	backup := &Import{Backup: "b", Done: true}
	for _, key := range slices.Sorted(maps.Keys(records)) {
		backup.Pairs = append(backup.Pairs, Pair{[]byte(key), []byte(records[key])})
	}
	restored.commit(&RaiseVersion{Version: meta.MaxClusterVersion})
	restored.commit(backup)
	want(restored, "restore", drive, change.To)

	beginHandover(from, to, drive).complete()
	want(to, "move", fork, change.To)
	want(from, "the source of a move", fork, meta.Settings{})

	to.commit(&DropDrive{Drive: fork})
	want(to, "deletion", fork, meta.Settings{})
	want(to, "deletion of its fork", drive, change.To)
	to.commit(&SetSettings{drive, meta.SettingsChange{Names: change.Names}})
	want(to, "a change to the defaults", drive, meta.Settings{})
}

// Release 0.6 stored the commands themselves.
func TestEarlierSettingsKeepTheirRecords(t *testing.T) {
	w := newWorld(t, 1)
	w.commit(&RaiseVersion{Version: meta.ClusterV6})
	w.commit(&InitDrive{Drive: 1, Name: "d"})
	for name, op := range map[string]Internal{"k|packing": &SetPacking{1, 0}, "k|shared-pages": &SetSharedPages{1, true}} {
		w.commit(op)
		got, _, err := w.view().Get(binary.BigEndian.AppendUint64([]byte(name), 1))
		if want := wire.Marshal(nil, recordVersion, op); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %x, %v; want %x", name, got, err, want)
		}
	}
}

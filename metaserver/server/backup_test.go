package server

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/meta"
)

func (w *world) admin() backup.Cluster {
	return backup.Cluster{Servers: []string{metaAddr}, Network: w.net.Host("admin"), Key: testKey, Timeout: time.Minute}
}

func (w *world) repository() (*backup.Repository, string) {
	dir := w.t.TempDir()
	r, err := backup.Open(w.ctx, dir)
	if err != nil {
		w.t.Fatal(err)
	}
	return r, dir
}

func (w *world) backup(r *backup.Repository, verify bool) *backup.Result {
	w.t.Helper()
	result, err := r.Backup(w.ctx, w.admin(), verify)
	if err != nil {
		w.t.Fatal(err)
	}
	return result
}

func wantError(t *testing.T, err error, kind errs.Kind, text string) {
	t.Helper()
	if !errs.Is(err, kind) || !strings.Contains(err.Error(), text) {
		t.Fatalf("got %v, want %v with %q", err, kind, text)
	}
}

func flipByte(t *testing.T, dir, pattern string) {
	t.Helper()
	paths, _ := filepath.Glob(filepath.Join(dir, pattern))
	data, err := os.ReadFile(paths[len(paths)-1])
	if err != nil {
		t.Fatal(err)
	}
	data[3] ^= 1
	if err := os.WriteFile(paths[len(paths)-1], data, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestBackupHoldsFreedBlocks(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	files := map[meta.Ino]meta.NewBlock{}
	for i := range byte(12) { // more than are copied at a time
		ino := se.file(fmt.Sprint("file", i))
		files[ino] = se.publish(ino, chunk.BlockID{i + 1}, 1, 2, 3)
	}
	last := chunk.BlockID{12}
	r, _ := w.repository()
	r.Progress = func(uint64) {
		r.Progress = func(uint64) {}
		for ino, block := range files {
			se.free(ino, block)
		}
		w.clock.Advance(2 * freeGrace)
		w.pass(w.maintainer)
		if w.has(last) != "123" {
			t.Error("a block was deleted under a running backup")
		}
	}
	result := w.backup(r, false)
	if err := r.Verify(w.ctx, &result.Manifest); err != nil || result.CopiedBlocks != 12 {
		t.Errorf("%+v: %v", result, err)
	}
	w.passUntil("deletion after the backup", func() bool { return w.has(last) == "" })
}

func TestBackupIsIncrementalAndDetectsDamage(t *testing.T) {
	w := newWorld(t)
	se := w.open(w.drive("demo"))
	se.publish(se.file("a"), chunk.BlockID{1}, 1, 2, 3)
	r, dir := w.repository()
	w.backup(r, false)
	se.publish(se.file("b"), chunk.BlockID{2}, 1, 2)
	w.stores[1].Rot(chunk.BlockID{2}, 0)
	second := w.backup(r, false)
	if second.Blocks != 2 || second.CopiedBlocks != 1 {
		t.Errorf("second backup: %+v", second)
	}

	flipByte(t, dir, "blocks/02/*")
	wantError(t, r.Verify(w.ctx, &second.Manifest), errs.Corrupt, "blocks/02/")
	third := w.backup(r, true)
	if err := r.Verify(w.ctx, &second.Manifest); err != nil || third.CopiedBlocks != 1 {
		t.Errorf("after a backup with verify: %+v, %v", third, err)
	}

	ctx, interrupt := context.WithCancel(w.ctx)
	r.Progress = func(uint64) { interrupt() }
	if _, err := r.Backup(ctx, w.admin(), false); err == nil {
		t.Error("an interrupted backup succeeded")
	}
	entries, err := r.List(w.ctx)
	if err != nil || len(entries) != 4 || entries[3].State != "incomplete" {
		t.Fatalf("%+v, %v", entries, err)
	}
	_, err = r.Find(w.ctx, entries[3].ID)
	wantError(t, err, errs.Corrupt, "interrupted")
	if newest, err := r.Find(w.ctx, ""); err != nil || newest.ID != third.ID {
		t.Errorf("newest complete backup: %+v, %v", newest, err)
	}

	flipByte(t, dir, "backups/"+third.ID+"/group-1")
	wantError(t, r.Verify(w.ctx, &third.Manifest), errs.Corrupt, "group-1 fails its checksum")
	flipByte(t, dir, "backups/"+third.ID+"/manifest")
	_, err = r.Find(w.ctx, "")
	wantError(t, err, errs.Corrupt, "manifest fails its checksum")
}

func TestRestoreResumesAfterDamage(t *testing.T) {
	need.Time(t)
	w := newWorld(t)
	drive := w.drive("demo")
	se := w.open(drive)
	for i, name := range []string{"kept", "damaged", "unlinked"} {
		se.publish(se.file(name), chunk.BlockID{byte(i + 1)}, 1, 2)
	}
	se.do(&meta.Unlink{Parent: meta.RootIno, Name: "unlinked"}) // the session still has it open
	big := se.file("big")                                       // needs several imports
	for i := range uint64(20) {
		se.do(&meta.Write{Ino: big, Extents: []meta.Extent{{Off: i << 20, Len: 16 << 10, Kind: meta.ExtentInline, Inline: make([]byte, 16<<10)}}})
	}
	w.call(0, meta.CallPutRecord, &meta.PutRecordCall{Key: "k", Value: make([]byte, meta.MaxRecordValue)}, new(meta.RecordRevision))
	r, dir := w.repository()
	m := &w.backup(r, false).Manifest
	_, err := r.Restore(w.ctx, m, w.admin(), false)
	wantError(t, err, errs.NotEmpty, "already held")

	fresh := newWorld(t)
	flipByte(t, dir, "blocks/02/*")
	_, err = r.Restore(w.ctx, m, fresh.admin(), false)
	wantError(t, err, errs.Corrupt, "blocks/02/")
	wantError(t, fresh.mc.Leader(w.ctx, 0, meta.CallCreate, &meta.DriveCall{Name: "early"}, new(meta.DriveInfo)), errs.Busy, "incomplete")
	if skipped, err := r.Restore(w.ctx, m, fresh.admin(), true); err != nil || skipped != 1 {
		t.Fatalf("%d skipped, %v", skipped, err)
	}

	if got := [3]string{fresh.has(chunk.BlockID{1}), fresh.has(chunk.BlockID{2}), fresh.has(chunk.BlockID{3})}; got != [3]string{"123"} {
		t.Errorf("copies of the three blocks: %q", got)
	}
	if summary := fresh.fsck(false, "damaged-file demo /damaged"); summary.Files != 4 {
		t.Errorf("%+v, want the root and three files", summary)
	}
	var records meta.RecordsReply
	fresh.call(0, meta.CallRecords, &meta.RecordsCall{}, &records)
	if len(records.Records) != 1 || len(records.Records[0].Value) != meta.MaxRecordValue {
		t.Errorf("%d records", len(records.Records))
	}
	if sessions := fresh.group().Sessions; len(sessions) > 0 {
		t.Errorf("sessions were restored: %+v", sessions)
	}
	if next := fresh.drive("next"); next.ID == drive.ID {
		t.Error("a drive ID was reused")
	}
	_, err = r.Restore(w.ctx, m, fresh.admin(), false)
	wantError(t, err, errs.Exist, "already been restored")
}

// Servers of an earlier version would drop the records of snapshots and forks.
func TestRestoreNeedsTheVersionOfItsBackup(t *testing.T) {
	w, fresh := newWorld(t), newWorld(t)
	w.drive("demo")
	r, _ := w.repository()
	m := &w.backup(r, false).Manifest
	fresh.srv.cfg.MaxClusterVersion = meta.ClusterV2
	_, err := r.Restore(w.ctx, m, fresh.admin(), false)
	wantError(t, err, errs.Version, "but the cluster has version 2")
	fresh.srv.cfg.MaxClusterVersion = meta.MaxClusterVersion
	if _, err := r.Restore(w.ctx, m, fresh.admin(), false); err != nil {
		t.Fatal(err)
	}
}

// wantInBackup reads files as `restore --drive` does.
func (w *cold) wantInBackup(drive string, want map[meta.Ino][]byte) {
	w.t.Helper()
	r, _ := w.repository()
	r.Encryption, r.Key.Secret = backup.EncryptAlways, testKey
	w.must(r.WithDrive(w.ctx, &w.backup(r, false).Manifest, drive, func(d *backup.Drive) error {
		for ino, content := range want {
			file, err := backup.Read[*meta.AttrResult](d, &meta.GetAttr{Ino: ino})
			w.must(err)
			got := make([]byte, file.Attr.Size)
			w.must(d.Content(file.Attr, func(data []byte, off uint64) error {
				copy(got[off:], data)
				return nil
			}))
			if !bytes.Equal(got, content) {
				w.t.Errorf("inode %d of %s has the wrong content", ino, drive)
			}
		}
		return nil
	}))
}

// The extents that a large truncation has left for later stay in a snapshot for good.
func TestBackupReadsASnapshotWithAPendingTrim(t *testing.T) {
	need.Time(t)
	w := newSharedBlock(t)
	w.confine()
	ino, size := w.se.file("fragments"), uint64(0)
	for range 20 {
		write := &meta.Write{Ino: ino}
		for ; len(write.Extents) < meta.MaxExtents; size += 2 {
			write.Extents = append(write.Extents, meta.Extent{Off: size, Len: 1, Kind: meta.ExtentInline, Inline: []byte{1}})
		}
		w.se.do(write)
	}
	w.se.do(&meta.SetAttr{Ino: ino, Set: meta.SetSize, Size: 2})
	w.snapshot("s") // the clock is stopped, so no cleanup has begun
	w.wantInBackup("demo@s", map[meta.Ino][]byte{ino: {1, 0}})
}

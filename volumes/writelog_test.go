package volumes

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/backup"
	"agentdrive/metaserver/fsck"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/writelog"
)

// newReplicatedFixture has three copies.
func newReplicatedFixture(t *testing.T) *fixture {
	t.Parallel()
	f := startCluster(t, 3)
	f.check(f.admin.meta.Leader(t.Context(), 0, meta.CallSetPolicy, &meta.PolicyCall{Copies: 3}, &meta.Empty{}))
	f.create()
	return f
}

func (f *fixture) eventually(what string, condition func() bool) {
	f.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			f.Fatal("no " + what)
		}
	}
}

// log returns the volume's open log, or a zero one.
func (f *fixture) log() meta.WriteLogInfo {
	reports, err := f.admin.allReports(f.Context())
	f.check(err)
	for _, r := range reports {
		if r.Log.Drive != "" {
			return r.Log
		}
	}
	return meta.WriteLogInfo{}
}

// touch flushes a small write behind the first block.
func touch(ctx context.Context, d *Disk) error {
	if err := d.Write(ctx, []byte("x"), blockSize); err != nil {
		return err
	}
	return d.Flush(ctx)
}

func (f *fixture) awaitLog(d *Disk) (members []chunk.ServerID) {
	f.Helper()
	f.eventually("write log", func() bool {
		f.check(touch(f.Context(), d))
		members = f.log().Members
		return len(members) > 0
	})
	return members
}

// logOnly cuts holder "a" off from the metadata servers and flushes a block, which is then
// only in the log. A fill of 0 is a discard. It returns the log's members.
func (f *fixture) logOnly(d *Disk, fill byte) []chunk.ServerID {
	f.Helper()
	f.eventually("flush through the log", func() bool { // a slow machine makes the holder close its log
		f.net.Heal("a", "meta")
		f.check(f.store(d, 'o'))
		f.awaitLog(d)
		f.check(touch(f.Context(), d))
		f.net.Partition("a", "meta")
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		if fill == 0 {
			return d.Discard(ctx, 0, blockSize) == nil && d.Flush(ctx) == nil
		}
		return d.Write(ctx, block(fill), 0) == nil && d.Flush(ctx) == nil
	})
	f.Cleanup(f.net.HealAll)
	return f.log().Members
}

var allRights = chunk.Grant{Cluster: clusterID, Rights: chunk.RightRead | chunk.RightWrite | chunk.RightDelete}

// records lists the blocks of write logs, whose ids do not look random.
func (f *fixture) records(server chunk.ServerID) []chunk.Info {
	return slices.DeleteFunc(f.blocks(server), func(b chunk.Info) bool {
		_, position := b.ID.InLog()
		return position >= 1<<40 && position != chunk.LogSeal
	})
}

func (f *fixture) blocks(server chunk.ServerID) []chunk.Info {
	all, err := f.stores[server].List(f.Context(), allRights, nil, chunk.BlockID{}, chunk.MaxPerCall)
	f.check(err)
	return all
}

func (f *fixture) emptyServer(server chunk.ServerID) {
	for _, b := range f.blocks(server) {
		f.check(f.stores[server].Delete(f.Context(), allRights, []chunk.BlockID{b.ID}))
	}
}

func (f *fixture) stopServer(server chunk.ServerID) {
	f.net.RefuseDials(chunkHost(server), true)
	f.net.CutHost(chunkHost(server))
}

func (f *fixture) maintenanceConfig() backup.Cluster {
	return backup.Cluster{Servers: []string{"meta:1"}, Network: f.net.Host("admin"), Key: f.key, Timeout: time.Minute}
}

func (f *fixture) fsck() string {
	var findings strings.Builder
	_, err := fsck.Run(f.Context(), f.maintenanceConfig(), fsck.Options{
		Found: func(x fsck.Finding) { fmt.Fprintln(&findings, x) }, Progress: func(uint64) {},
	})
	f.check(err)
	return findings.String()
}

func TestLoggedFlushSurvivesAStealAndTheLossOfAServer(t *testing.T) {
	for name, tt := range map[string]struct {
		fill  byte
		fault func(*fixture, []chunk.ServerID)
	}{
		"discard": {0, func(*fixture, []chunk.ServerID) {}},
		"emptied": {'a', func(f *fixture, members []chunk.ServerID) { f.emptyServer(members[0]) }},
		"stopped": {'a', func(f *fixture, members []chunk.ServerID) { f.stopServer(members[1]) }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newReplicatedFixture(t)
			old := f.open(OpenOptions{Holder: "a"})
			tt.fault(f, f.logOnly(old, tt.fill))
			thief := f.open(OpenOptions{Holder: "b", Steal: true})
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			if touch(ctx, old) == nil {
				t.Error("the old holder has flushed a write after the steal")
			}
			f.wantContent(thief, tt.fill)
			f.net.HealAll()
			f.wantFenced(old)
		})
	}
}

func TestLogLeavesAFailedServerAndIsDeleted(t *testing.T) {
	f := newReplicatedFixture(t)
	d := f.open(OpenOptions{Holder: "a"})
	failed := f.awaitLog(d)[0]
	f.stopServer(failed)
	f.eventually("log on other servers", func() bool { return !slices.Contains(f.awaitLog(d), failed) })
	f.net.RefuseDials(chunkHost(failed), false)
	f.eventually("deletion of the idle log", func() bool {
		return len(f.records(1))+len(f.records(2))+len(f.records(3)) == 0
	})
}

func TestLargeFlushIsNotUndoneByTheLog(t *testing.T) {
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	f.logOnly(old, 'a')
	f.net.HealAll()
	f.check(old.Write(t.Context(), bytes.Repeat(block('b'), 8), 0))
	f.check(old.Flush(t.Context()))
	f.wantContent(f.open(OpenOptions{Holder: "b", Steal: true}), 'b')
}

func TestRecoveryWaitsForAServer(t *testing.T) {
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	f.logOnly(old, 'a')
	f.stopServer(1)
	f.check(f.admin.Release(t.Context(), f.ref, old.Volume().Status.Holder.Token))
	f.eventually("failed recovery", func() bool { return f.log().Failure != "" })
	f.wantError(f.admin.DiscardWriteLog(t.Context(), f.ref, false), errs.Refused, "may still have the write log")
	f.net.RefuseDials(chunkHost(1), false)
	f.wantContent(f.open(OpenOptions{Holder: "b"}), 'a')
	f.eventually("sweep of the log", func() bool { return len(f.records(1)) == 0 })
}

func TestLostLogNeedsAnOperator(t *testing.T) {
	need.Time(t)
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	f.logOnly(old, 'a')
	f.wantError(f.admin.DiscardWriteLog(t.Context(), f.ref, true), errs.Refused, "still has its session")
	f.emptyServer(1)
	const failure = `cannot recover the write log of volume "disk"`
	_, err := f.tryOpen(f.admin, OpenOptions{Holder: "b", Steal: true})
	f.wantError(err, errs.Corrupt, failure)
	if findings := f.fsck(); !strings.Contains(findings, "only in its write log") {
		t.Errorf("fsck does not report the log:\n%s", findings)
	}
	repository, err := backup.Open(t.Context(), t.TempDir())
	f.check(err)
	_, err = repository.Backup(t.Context(), f.maintenanceConfig(), false)
	f.wantError(err, errs.Busy, failure)

	f.check(f.admin.DiscardWriteLog(t.Context(), f.ref, false))
	f.check(f.store(f.open(OpenOptions{Holder: "b"}), 'b'))
}

func TestDiscardKeepsTheRecordsBeforeAGap(t *testing.T) {
	need.Time(t)
	f := newFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	f.logOnly(old, 'a')
	records := f.records(1)
	last := records[len(records)-1]
	log, position := last.ID.InLog()
	data := writelog.EmptyRecord()
	beyond := chunk.Block{ID: log.Block(position + 2), Owner: last.Owner, Data: data, Sums: chunk.Sums(data)}
	f.check(f.stores[1].Put(t.Context(), allRights, beyond))
	_, err := f.tryOpen(f.admin, OpenOptions{Holder: "b", Steal: true})
	f.wantError(err, errs.Corrupt, fmt.Sprintf("record %v is missing", position+1))
	f.check(f.admin.DiscardWriteLog(t.Context(), f.ref, false))
	f.wantContent(f.open(OpenOptions{Holder: "b"}), 'a')
}

func TestBackupHasLoggedFlushes(t *testing.T) {
	need.Time(t)
	f := newFixture(t)
	d := f.open(OpenOptions{Holder: "a"})
	repository, err := backup.Open(t.Context(), t.TempDir())
	f.check(err)
	f.logOnly(d, 'a')
	f.net.HealAll()
	busy, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { // the log must be closed although the holder is never idle
		var err error
		for ; busy.Err() == nil && err == nil; time.Sleep(10 * time.Millisecond) {
			err = touch(t.Context(), d)
		}
		ended <- err
	}()
	made, err := repository.Backup(t.Context(), f.maintenanceConfig(), false)
	f.check(err)
	if findings := f.fsck(); findings != "" {
		t.Error(findings)
	}
	stop()
	f.check(<-ended)

	restored := startCluster(t, 1)
	_, err = repository.Restore(t.Context(), &made.Manifest, restored.maintenanceConfig(), false)
	f.check(err)
	restored.wantContent(restored.open(OpenOptions{Holder: "b", Steal: true}), 'a')
}

func TestExtentsFollowBufferedChanges(t *testing.T) {
	f := newFixture(t)
	d, ctx := f.open(OpenOptions{Holder: "a"}), t.Context()
	f.check(f.store(d, 'a'))
	f.check(d.Discard(ctx, 4096, 1<<20))
	f.check(d.Write(ctx, make([]byte, 512), 8192))
	var got []string
	for off := uint64(0); off < d.Size(); {
		length, hole, err := d.Extent(ctx, off, d.Size()-off)
		f.check(err)
		got, off = append(got, fmt.Sprint(off, hole)), off+length
	}
	if want := []string{"0 false", "4096 true", "8192 false", "8704 true"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// With a start marker, the member would tell a recovery that nothing was flushed.
func TestRepeatedOpenLeavesAnEmptiedMemberEmpty(t *testing.T) {
	f := newReplicatedFixture(t)
	d := f.open(OpenOptions{Holder: "a"})
	call := meta.WriteLogCall{Open: d.file.Ino()}
	open := func() []chunk.ServerID {
		reply, err := d.client.UpdateWriteLog(t.Context(), d.client.CurrentSession(), call)
		f.check(err)
		return reply.Members
	}
	var members []chunk.ServerID
	f.eventually("write log", func() bool {
		call.Folded = call.Folded.NextLog()
		members = open()
		return len(members) > 1
	})
	for _, server := range members {
		f.emptyServer(server)
	}
	if again := open(); !slices.Equal(again, members) {
		t.Errorf("members %v, want %v", again, members)
	}
	for _, server := range members {
		for _, record := range f.records(server) {
			if _, position := record.ID.InLog(); position == call.Folded {
				t.Errorf("server %d has the start marker again", server)
			}
		}
	}
}

// tornStore can answer like a server that has cut a record after a crash.
type tornStore struct {
	*memstore.Store
	torn atomic.Pointer[chunk.BlockID]
}

func (s *tornStore) Read(ctx context.Context, g chunk.Grant, id chunk.BlockID, off uint32, dst []byte) error {
	if torn := s.torn.Load(); torn != nil && *torn == id {
		return errs.E("", errs.Corrupt, "torn or damaged", nil)
	}
	return s.Store.Read(ctx, g, id, off, dst)
}

func TestRecoveryDoesNotTrustATornEnd(t *testing.T) {
	f := newReplicatedFixture(t)
	old := f.open(OpenOptions{Holder: "a"})
	members := f.logOnly(old, 'a')
	records := f.records(members[0])
	last := records[len(records)-1].ID
	f.check(f.stores[members[0]].Delete(t.Context(), allRights, []chunk.BlockID{last}))
	f.stores[members[0]].(*tornStore).torn.Store(&last)
	f.stopServer(members[1])
	f.check(f.admin.Release(t.Context(), f.ref, old.Volume().Status.Holder.Token))
	f.eventually("end of the recovery", func() bool {
		log := f.log()
		return log.Failure != "" || log.Drive == ""
	})
	f.net.RefuseDials(chunkHost(members[1]), false)
	f.wantContent(f.open(OpenOptions{Holder: "b"}), 'a')
}

package server

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// The parts that need Raft share one server, and are called directly.
func TestParts(t *testing.T) {
	w := newWorld(t)
	d := w.drive("demo")
	for _, test := range []struct {
		part string
		run  func(*testing.T, *Server, meta.DriveInfo)
	}{
		{"replicaSet", testReplicaSet}, {"router", testRouter}, {"incarnationKeeper", testIncarnationKeeper}, {"upgrader", testUpgrader},
		{"chunkMembers", testChunkMembers}, {"driveService", testDriveService}, {"settingService", testSettingService},
		{"snapshotService", testSnapshotService}, {"sessionService", testSessionService}, {"recordService", testRecordService},
		{"volumeService", testVolumeService}, {"writeLogService", testWriteLogService}, {"recoveryService", testRecoveryService},
	} {
		t.Run(test.part, func(t *testing.T) { test.run(t, w.srv, d) })
	}
}

// These parts share a server too, and make their own drives and sessions.
func TestPartsWithClients(t *testing.T) {
	w := newWorld(t)
	for _, test := range []struct {
		part string
		run  func(*testing.T, *world)
	}{
		{"placer", testPlacer}, {"tierService", testTierService}, {"mergeService", testMergeService}, {"statusService", testStatusService},
		{"gate", testGate}, {"coreReader", testCoreReader}, {"sortedDirs", testSortedDirs}, {"peers", testPeers},
	} {
		t.Run(test.part, func(t *testing.T) {
			w.t = t
			test.run(t, w)
		})
		w.t = t
	}
}

// withoutDriveGroups returns the replicas of a server that has only group 0.
func (w *world) withoutDriveGroups() *replicaSet {
	root := w.srv.replicas.root
	return &replicaSet{cfg: w.srv.cfg, dir: w.srv.dir, root: root, byGroup: map[uint32]*host{0: root}}
}

func testReplicaSet(t *testing.T, s *Server, _ meta.DriveInfo) {
	partial := &replicaSet{cfg: s.cfg, dir: s.dir, root: s.replicas.root}
	_, err := partial.inGroup(t.Context(), 1, &state.CloseSession{})
	wantError(t, err, errs.NotLeader, "group 1 is not on server 1")
	_, err = read(partial.confirmed(t.Context(), 2), state.Sessions)
	wantError(t, err, errs.Invalid, "there are 0 to 1")

	full := must(s.replicas.clusterMap(t.Context(), &meta.MapCall{}))
	for known, unchanged := range map[uint64]bool{full.Version: true, full.Version - 1: false} {
		if m := must(s.replicas.clusterMap(t.Context(), &meta.MapCall{Known: known})); m.Unchanged != unchanged || len(m.MetaServers) != 1 {
			t.Errorf("for a client at version %d of %d: %+v", known, full.Version, m)
		}
	}
}

func testRouter(t *testing.T, s *Server, _ meta.DriveInfo) {
	if got := must(s.router.members(t.Context(), 1)); !slices.Equal(got.Voters, []uint32{1}) {
		t.Errorf("members: %+v", got)
	}
	_, err := s.router.members(t.Context(), 2) // not repeated
	wantError(t, err, errs.Invalid, "no group 2")
	servers := []meta.ServerInfo{{Address: "absent:1"}, {Address: metaAddr}}
	if got := askEach[meta.HelloReply](t.Context(), s.router, servers, meta.CallHello, &meta.Empty{}); got[0].Server != 0 || got[1].Server != 1 {
		t.Errorf("greetings: %+v", got)
	}
}

func testIncarnationKeeper(t *testing.T, s *Server, _ meta.DriveInfo) {
	own := must(s.incarnation.committed())
	if stored := must(incarnation.Load(s.cfg.Dir)); own.IsZero() || stored != own {
		t.Errorf("committed %v, stored %v", own, stored)
	}
	call := s.incarnation.ownClients(func(context.Context, []byte) ([]byte, error) { return nil, nil })
	for named, refused := range map[incarnation.ID]bool{own: false, incarnation.New(time.Now()): true} {
		_, err := call(metadata.NewIncomingContext(t.Context(), metadata.Pairs(meta.HeaderFormation, named.String())), nil)
		if errs.Is(err, errs.Unavailable) != refused {
			t.Errorf("a client of %v: %v", named, err)
		}
	}
}

func testUpgrader(t *testing.T, s *Server, _ meta.DriveInfo) {
	if n := must(readFormat(s.cfg.Dir)); n != formatOf(meta.MaxClusterVersion) || s.replicas.clusterVersion() != meta.MaxClusterVersion {
		t.Errorf("format %d at version %d", n, s.replicas.clusterVersion())
	}
	held := &upgrader{cfg: &Config{MaxClusterVersion: meta.ClusterV2}}
	_, err := held.prepare(t.Context(), &meta.PrepareVersionCall{Version: meta.ClusterV3})
	wantError(t, err, errs.Version, "supports cluster version 2")
}

func testChunkMembers(t *testing.T, s *Server, _ meta.DriveInfo) {
	m := &chunkMembers{cfg: s.cfg, replicas: s.replicas, router: s.router}
	wantError(t, m.remove(t.Context(), meta.ChunkRef(1), true), errs.Refused, "is running")
	_, err := m.drain(t.Context(), &meta.DrainCall{Server: 1, Cancel: true})
	wantError(t, err, errs.Refused, "not being drained")
	call := &meta.RegisterCall{Server: meta.ServerInfo{ID: 9}, Formation: incarnation.New(time.Now())}
	if err := m.checkJoin(t.Context(), call); err == nil || m.refusals.all()[9].Cause != err.Error() {
		t.Errorf("a server of another incarnation: %v, remembered as %+v", err, m.refusals.all())
	}
	call.Formation = must(s.incarnation.committed())
	if err := m.checkJoin(t.Context(), call); err != nil || len(m.refusals.all()) > 0 {
		t.Errorf("with its own disk: %v, remembered as %+v", err, m.refusals.all())
	}
}

func testDriveService(t *testing.T, s *Server, d meta.DriveInfo) {
	_, err := s.drives.create(t.Context(), &meta.DriveCall{Name: d.Name})
	wantError(t, err, errs.Exist, "")
	if again := must(s.drives.create(t.Context(), &meta.DriveCall{Name: d.Name, IfNotExists: true})); *again != d {
		t.Errorf("%+v became %+v", d, again)
	}
	must(s.drives.create(t.Context(), &meta.DriveCall{Name: "going"}))
	must(s.drives.changeDrive(t.Context(), &state.MarkDrive{Name: "going", Deleting: true}))
	_, err = s.drives.find(t.Context(), &meta.DriveCall{Name: "going"})
	wantError(t, err, errs.NotExist, "being deleted")
	if list := must(s.drives.list(t.Context(), &meta.DrivesCall{})).Drives; !slices.Equal(list, []meta.DriveInfo{d}) {
		t.Errorf("listed: %+v", list)
	}
}

func testSettingService(t *testing.T, s *Server, d meta.DriveInfo) {
	settings := &settingService{replicas: s.replicas}
	must(settings.setQuota(t.Context(), &meta.QuotaCall{Group: 1, Drive: d.ID, MaxBytes: new(uint64(1 << 30))}))
	must(settings.setQuota(t.Context(), &meta.QuotaCall{Group: 1, Drive: d.ID, MaxFiles: new(uint64(100))}))
	must(settings.setLimits(t.Context(), &meta.LimitsCall{Group: 1, Drive: d.ID, MaxOps: new(uint64(500))}))
	must(settings.setLimits(t.Context(), &meta.LimitsCall{Group: 1, Drive: d.ID, MaxBandwidth: new(uint64(1 << 20))}))
	got := must(s.status.groupState(t.Context(), &meta.GroupCall{Group: 1})).Drives[0]
	if got.MaxBytes != 1<<30 || got.MaxFiles != 100 || got.Limits.MaxOps != 500 || got.Limits.MaxBandwidth != 1<<20 {
		t.Errorf("a setting was lost to another: %+v", got)
	}
}

func testSnapshotService(t *testing.T, s *Server, d meta.DriveInfo) {
	call := &meta.SnapshotCall{Group: 1, Drive: d.ID, Name: "s"}
	must(s.snapshots.create(t.Context(), call))
	before := must(s.snapshots.readers(t.Context(), 1, d.ID))
	reader := must(s.drives.find(t.Context(), &meta.DriveCall{Name: "demo@s"}))
	if after := must(s.snapshots.readers(t.Context(), 1, d.ID)); len(before) > 0 || !slices.Equal(after, []meta.DriveID{reader.ID}) {
		t.Errorf("readers %v, and %v after opening %d", before, after, reader.ID)
	}
	must(s.snapshots.delete(t.Context(), call))
	_, err := s.snapshots.delete(t.Context(), call)
	wantError(t, err, errs.NotExist, "no snapshot")
}

func testSessionService(t *testing.T, s *Server, d meta.DriveInfo) {
	sessions, h := &sessionService{replicas: s.replicas, snapshots: s.snapshots, clock: s.cfg.Clock}, s.replicas.get(1)
	for id := range byte(2) {
		c := meta.Capability{Drive: d.ID, Path: "/", Facts: meta.TokenFacts{ID: meta.TokenID{id + 1}}}
		must(h.submit(t.Context(), &state.OpenSession{Open: meta.Open{Nonce: [16]byte{id + 1}, Capability: c}}))
	}
	reply := must(sessions.revoke(t.Context(), &meta.RevokeCall{Group: 1, Drive: d.ID, Tokens: meta.Tokens{ID: meta.TokenID{1}}}))
	if left := must(read(h.view, state.Sessions)); reply.Sessions != 1 || len(left) != 1 || left[0].Token.ID != (meta.TokenID{2}) {
		t.Errorf("%d sessions ended, and left %+v", reply.Sessions, left)
	}
}

func testRecordService(t *testing.T, s *Server, _ meta.DriveInfo) {
	records := &recordService{replicas: s.replicas}
	first := must(records.put(t.Context(), &meta.PutRecordCall{Key: "a/1", Value: []byte("1"), Nonce: 1}))
	for _, key := range []string{"b/1", "a/2"} {
		must(records.put(t.Context(), &meta.PutRecordCall{Key: key, Value: []byte("1"), Nonce: 2}))
	}
	got := must(records.watch(t.Context(), &meta.WatchRecordsCall{Prefix: "a/", Since: first.Revision})).Records
	if len(got) != 1 || got[0].Key != "a/2" {
		t.Errorf("watched: %+v", got)
	}
}

func testVolumeService(t *testing.T, s *Server, _ meta.DriveInfo) {
	volumes := &volumeService{replicas: s.replicas, router: s.router, records: &recordService{replicas: s.replicas}, clock: s.cfg.Clock}
	d := must(s.drives.create(t.Context(), &meta.DriveCall{Name: meta.HiddenDrive("0123456789abcdef")}))
	record := fmt.Appendf(nil, `{"uid":"0123456789abcdef","status":{"holder":{"token":%s}}}`, must(json.Marshal(meta.TokenID{5})))
	must(volumes.records.put(t.Context(), &meta.PutRecordCall{Key: "volume/v", Value: record, Nonce: 1}))
	release := func(id byte) error {
		token := must(capability.Sign(testKey, capability.Claims{ID: meta.TokenID{id}, Drive: d.ID, Group: d.Group, Mode: meta.ReadWrite}))
		_, err := volumes.heldVolume(t.Context(), &meta.HeldVolumeCall{Key: "volume/v", Token: token, Release: true})
		return err
	}
	if other, holder, again := release(6), release(5), release(5); other != errNotHolder || holder != nil || again != errNotHolder {
		t.Errorf("released by another token: %v; by the holder: %v; again: %v", other, holder, again)
	}
}

func testWriteLogService(t *testing.T, s *Server, d meta.DriveInfo) {
	logs := &writeLogService{replicas: s.replicas, background: s.background}
	_, err := logs.discard(t.Context(), &meta.GroupDriveCall{Group: 1, Drive: d.ID})
	wantError(t, err, errs.Refused, "no write log")
	must(logs.viewWithoutWriteLogs(t.Context(), s.replicas.get(1))).Release()
	if logs.closedUntil.Load() <= s.cfg.Clock.Mono() {
		t.Error("a log may open right behind a backup's view")
	}
}

func testRecoveryService(t *testing.T, s *Server, d meta.DriveInfo) {
	recoveries := &recoveryService{cfg: s.cfg, replicas: s.replicas, router: s.router}
	got := must(recoveries.describe(t.Context(), &meta.SurvivorCall{}))
	if r := got.Replicas[1]; len(got.Replicas) != 2 || !r.Leading || r.Empty || !slices.Contains(got.Drives[1], d.Name) {
		t.Errorf("%+v", got)
	}
	if must(recoveries.acceptRollback(t.Context(), &meta.GroupCall{Group: 1})).Accepted {
		t.Error("a rollback was accepted that never happened")
	}
	_, err := recoveries.recover(t.Context(), &meta.RecoverCall{})
	wantError(t, err, errs.Unsupported, "cannot restart")
}

package state

import (
	"slices"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

func TestIncarnations(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	lost := chunk.Position{Epoch: 3, Index: 20, Run: 7}
	recovered := Lineage{Rollback: SetRollback{Epoch: 3}.Reincarnated(chunk.Position{}, now.UnixNano()), Runs: []Run{{StartRun{7, 2}, 1}, {StartRun{8, 3}, 11}}}
	if recovered.Includes(lost, 30) || !recovered.Includes(chunk.Position{Epoch: 3, Index: 10, Run: 7}, 30) {
		t.Error("a recovery alone must not accept a loss, or invent one")
	}
	first := recovered.Position(30)
	if !lost.Before(first) || !(SetRollback{Epoch: 3}).SupersededBy(first) {
		t.Error("the lost servers are not superseded")
	}
	recovered.Rollback = recovered.Rollback.Accepting(lost)
	if !recovered.Includes(lost, 30) || recovered.Contains(lost, 30) || recovered.Rollback.SupersededBy(first) {
		t.Error("an accepted loss is one for mounts only, in the same incarnation")
	}
	if late := (SetRollback{}).Reincarnated(first, now.Add(-time.Hour).UnixNano()); !late.Supersedes(first) {
		t.Error("a survivor with a slow clock is superseded by an earlier recovery")
	}
}

func TestLaterHoldersAndRecoveriesRevokeTokens(t *testing.T) {
	w := newWorld(t, 1)
	w.apply(Item{Internal: &RaiseVersion{Version: meta.ClusterV4}})
	check := func(what string, issued int64, wantRevoked bool) {
		t.Helper()
		v := w.view()
		defer v.Release()
		if err := CheckRevoked(v, 1, &meta.TokenFacts{Issued: issued}); errs.Is(err, errs.Refused) != wantRevoked {
			t.Errorf("%s: got %v, want revoked: %v", what, err, wantRevoked)
		}
	}
	holder := w.session(1, meta.Capability{Path: "/", Facts: meta.TokenFacts{Issued: 10}})
	check("an earlier holder", 9, true)
	check("the holder", 10, false)

	now := time.Unix(1_800_000_000, 0)
	w.index = uint64(now.Unix()) - 1 // the time of the next entry
	w.apply(Item{Internal: &RevokeAll{}})
	check("an earlier token", now.Add(-time.Second).UnixNano(), true)
	check("a later token", now.Add(time.Second).UnixNano(), false)
	check("a forgotten holder", now.Add(-time.Second).UnixMilli(), true)
	check("a later holder", now.Add(time.Second).UnixMilli(), false)
	v := w.view()
	defer v.Release()
	if _, err := FindSession(v, holder.Session); !errs.Is(err, errs.Expired) {
		t.Errorf("the session: %v", err)
	}
}

func TestRecoveryKeepsASessionForItsWriteLog(t *testing.T) {
	for version, stays := range map[meta.ClusterVersion]bool{meta.ClusterV4: false, meta.ClusterV5: true} {
		w := newWorld(t, 1)
		w.apply(Item{Internal: &RaiseVersion{Version: version}})
		id := w.session(1, meta.Capability{Path: "/"}).Session
		log := &WriteLog{Drive: 1, Session: id}
		log.Folded, log.Members = log.Folded.NextLog(), []chunk.ServerID{1, 2}
		w.apply(Item{Internal: log})
		w.apply(Item{Internal: &RevokeAll{}})
		v := w.view()
		s, _ := FindSession(v, id)
		stored, _ := WriteLogOf(v, 1, id)
		outlived, _ := Outlived(v, 2)
		if stored.IsOpen() != stays || slices.Contains(outlived, id) != stays {
			t.Errorf("version %d: the log is open: %v; the leader ends the sessions %v", version, stored.IsOpen(), outlived)
		}
		if _, _, err := ResumeInfo(v, id, s.Epoch, s.Nonce); !errs.Is(err, errs.Expired) {
			t.Errorf("version %d: resuming the session: %v", version, err)
		}
		v.Release()
	}
}

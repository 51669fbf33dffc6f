package server

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// history reads with a token, so it waits for no session.
func (w *world) history(d meta.DriveInfo) (r meta.TimelineReply) {
	w.call(1, meta.CallTimeline, &meta.TimelineCall{Group: 1, Drive: d.ID, Token: string(w.token(d))}, &r)
	return r
}

// historyWith returns a drive whose history alone keeps some blocks, followed by the creation of "new".
func (w *world) historyWith(name string, blocks byte) meta.DriveInfo {
	d := w.drive(name)
	w.call(1, meta.CallSetHistory, &meta.SetHistoryCall{Group: 1, Drive: d.ID, Keep: time.Hour}, &meta.Empty{})
	w.clock.Advance(time.Minute) // a quiet time is not the older half
	se := w.open(d)
	se.file("old")
	files := map[meta.Ino]meta.NewBlock{}
	for i := range blocks {
		ino := se.file(fmt.Sprint(i))
		files[ino] = se.publish(ino, chunk.BlockID{byte(d.ID), i + 1}, 1, 2, 3)
	}
	w.clock.Advance(2 * meta.HistoryInterval)
	for ino, block := range files {
		se.free(ino, block)
	}
	se.file("new")
	w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: se.welcome.Session}, &meta.Empty{})
	return d
}

func TestCutsOnlyHistoriesThatFreeSpace(t *testing.T) {
	w, _ := upgradedWorld(t)
	quiet, _, _ := w.historyWith("quiet", 0), w.historyWith("small", 1), w.historyWith("large", 8)
	h, full := w.srv.replicas.get(1), fullDisks{cluster: *must(w.mc.Map(w.ctx))}
	expirer := &historyExpirer{h: h, fullDisks: func() fullDisks { return full }}
	wantCut := func(rounds int, want string) {
		t.Helper()
		for range rounds {
			expirer.lastRound, expirer.nextLimits = time.Time{}, time.Time{}
			if err := expirer.pass(); err != nil {
				t.Fatal(err)
			}
		}
		var r meta.GroupReply
		w.call(1, meta.CallGroup, &meta.GroupCall{Group: 1, Audit: true}, &r)
		if got := strings.Join(slices.Sorted(maps.Keys(r.CutHistories)), " "); got != want {
			t.Fatalf("status has the cuts %q, want %q", r.CutHistories, want)
		}
	}
	wantCut(1, "")
	full.chunks = map[chunk.ServerID]uint64{9: 1000} // it has none of the blocks
	wantCut(1, "")
	full.chunks = map[chunk.ServerID]uint64{1: 2000}
	expirer.spared, full.metadata = worthCutting, true
	wantCut(40, "") // however long another program fills the disks
	expirer.spared, expirer.rounds, full.metadata = 0, 1, false
	wantCut(1, "large")
	wantCut(30, "large small")

	undo := func(d meta.DriveInfo) (*meta.MergeReply, error) {
		author := w.history(quiet).Entries[0].Author
		return (&historyService{w.srv.replicas}).revert(w.ctx, &meta.RevertCall{Group: 1, Drive: d.ID, Selection: meta.Selection{By: author}, DryRun: true})
	}
	if reply := must(undo(quiet)); reply.Removed != 2 || reply.Warning != "" {
		t.Errorf("the undo in the quiet drive: %+v", reply)
	}
	full.chunks = nil
	for _, tt := range []struct {
		limit uint64
		cut   string
	}{{1 << 20, "large small"}, {1, "large quiet small"}} {
		w.call(1, meta.CallLimitHistory, &meta.LimitHistoryCall{Group: 1, Drive: quiet.ID, MaxBytes: tt.limit}, &meta.Empty{})
		wantCut(1, tt.cut)
	}
	if reply := must(undo(quiet)); reply.Removed != 1 || !strings.Contains(reply.Warning, "its limit of 1 bytes") {
		t.Errorf("the undo after a cut: %+v", reply)
	}
	_, err := (&historyService{w.srv.replicas}).revert(w.ctx, &meta.RevertCall{Group: 1, Drive: quiet.ID, Selection: meta.Selection{By: "red"}})
	wantError(t, err, errs.NotExist, "the history was cut")
}

func TestFullMetadataDiskCutsHistory(t *testing.T) {
	w, _ := upgradedWorld(t)
	d := w.historyWith("quiet", 0)
	expirer := &historyExpirer{h: w.srv.replicas.get(1), fullDisks: func() fullDisks { return fullDisks{metadata: true} }, rounds: 30}
	if err := expirer.pass(); err != nil {
		t.Fatal(err)
	}
	var h meta.DriveHistory
	w.call(1, meta.CallDriveHistory, &meta.HistoryCall{Group: 1, Drive: d.ID}, &h)
	if got := w.history(d).Entries; len(got) != 1 || got[0].Path != "/new" || h.Timeline.Shortened == 0 {
		t.Errorf("%+v, %+v", got, h.Timeline)
	}
}

func TestTokensOnlyReadTheHistory(t *testing.T) {
	w, d := upgradedWorld(t)
	w.call(1, meta.CallSetHistory, &meta.SetHistoryCall{Group: 1, Drive: d.ID, Keep: time.Hour}, &meta.Empty{})
	g := w.guest(d, func(k *capability.Claims) { k.Labels = map[string]string{meta.LabelWorkload: "sandbox/red"} })
	if got := w.history(d).Entries; len(got) != 1 || got[0].Author != "sandbox/red" {
		t.Fatalf("%+v", got)
	}
	var reply meta.TimelineReply
	token := func(drive meta.DriveInfo) string {
		return string(w.signed(testKey, w.claims(drive, func(k *capability.Claims) { k.Path = "/elsewhere" })))
	}
	call := meta.TimelineCall{Group: 1, Drive: d.ID, Token: token(d), Selection: meta.Selection{Root: "/"}}
	if err := g.client.Leader(w.ctx, 1, meta.CallTimeline, &call, &reply); err != nil || len(reply.Entries) > 0 {
		t.Errorf("another subtree: %+v, %v", reply, err)
	}
	for _, call.Token = range []string{"", token(w.drive("other"))} {
		if err := g.client.Leader(w.ctx, 1, meta.CallTimeline, &call, &reply); err == nil {
			t.Errorf("the token %q reads %+v", call.Token, reply)
		}
	}
	for _, method := range []string{meta.CallSetHistory, meta.CallRevert} {
		wantError(t, g.client.Leader(w.ctx, 1, method, &call, &meta.Empty{}), errs.Refused, "key")
	}
}

func TestTokensWithWriteAccessCheckOneFile(t *testing.T) {
	w, d := upgradedWorld(t)
	g := w.guest(d, func(*capability.Claims) {})
	token := func(drive meta.DriveInfo, mode meta.MountMode) string {
		return string(w.signed(testKey, w.claims(drive, func(k *capability.Claims) { k.Mode = mode })))
	}
	check := func(token string, files int) error {
		call := meta.CheckUnusedCall{Group: 1, Drive: d.ID, Token: token, Files: make([]meta.ReplacedFile, files)}
		return g.client.Leader(w.ctx, 1, meta.CallCheckUnused, &call, new(meta.CheckUnusedReply))
	}
	if err := check(token(d, meta.ReadWrite), 1); err != nil {
		t.Error(err)
	}
	wantError(t, check("", 1), errs.Refused, "key")
	wantError(t, check(token(d, meta.ReadWrite), 2), errs.Refused, "one file")
	wantError(t, check(token(d, meta.ReadOnly), 1), errs.Refused, "mode")
	wantError(t, check(token(w.drive("other"), meta.ReadWrite), 1), errs.Refused, "another drive")
}

func TestListedEntryDoesNotChange(t *testing.T) {
	w, _ := upgradedWorld(t)
	d := w.drive("d")
	w.call(1, meta.CallSetHistory, &meta.SetHistoryCall{Group: 1, Drive: d.ID, Keep: time.Hour}, &meta.Empty{})
	se := w.open(d)
	ino := se.file("f")
	first := w.history(d).Entries
	se.publish(ino, chunk.BlockID{1}, 1, 2, 3)
	if second := w.history(d).Entries; len(first) != 1 || len(second) != 2 || second[1] != first[0] {
		t.Errorf("a write changes the log from %+v to %+v", first, second)
	}
}

package server

import (
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// timeline reads with a token, so it waits for no session.
func (w *world) timeline(d meta.DriveInfo) (r meta.TimelineReply) {
	w.call(1, meta.CallTimeline, &meta.TimelineCall{Group: 1, Drive: d.ID, Token: string(w.token(d))}, &r)
	return r
}

func TestFullDiskExpiresHistoryEarly(t *testing.T) {
	w, d := upgradedWorld(t)
	w.call(1, meta.CallSetHistory, &meta.SetHistoryCall{Group: 1, Drive: d.ID, Keep: time.Hour}, &meta.Empty{})
	w.clock.Advance(time.Minute) // a quiet time is not the older half
	se := w.open(d)
	se.file("old")
	w.clock.Advance(2 * meta.HistoryInterval)
	se.file("new")
	for _, tt := range []struct {
		full    bool
		entries int
	}{{false, 2}, {true, 1}} {
		expirer := &historyExpirer{h: w.srv.replicas.get(1), nearlyFull: func() bool { return tt.full }}
		var h meta.DriveHistory
		if err := expirer.pass(); err != nil {
			t.Fatal(err)
		}
		w.call(1, meta.CallDriveHistory, &meta.HistoryCall{Group: 1, Drive: d.ID}, &h)
		if got := w.timeline(d).Entries; len(got) != tt.entries || got[0].Path != "/new" || (h.Timeline.Shortened != 0) != tt.full {
			t.Errorf("full %v: %+v, %+v", tt.full, got, h.Timeline)
		}
	}
}

func TestTokensOnlyReadTheHistory(t *testing.T) {
	w, d := upgradedWorld(t)
	w.call(1, meta.CallSetHistory, &meta.SetHistoryCall{Group: 1, Drive: d.ID, Keep: time.Hour}, &meta.Empty{})
	g := w.guest(d, func(k *capability.Claims) { k.Labels = map[string]string{meta.LabelWorkload: "sandbox/red"} })
	if got := w.timeline(d).Entries; len(got) != 1 || got[0].Author != "sandbox/red" {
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

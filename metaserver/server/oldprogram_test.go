package server

import (
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/snapshot"
)

// The backup and fsck of earlier releases send this call.
func TestOldBackupIsToldToUpgrade(t *testing.T) {
	w := newMovingWorld(t)
	err := w.mc.Leader(w.ctx, 1, snapshot.CallOpen, &snapshot.OpenCall{Ref: snapshot.Ref{Hold: "backup", Group: 1}}, new(snapshot.OpenReply))
	if !errs.Is(err, errs.Version) || !strings.Contains(errs.HintOf(err), "on this host") {
		t.Errorf("got %v, with the hint %q", err, errs.HintOf(err))
	}
}

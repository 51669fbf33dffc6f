package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/internal/snapshot"
)

func TestExportDoesNotHoldUpTheDeletionOfAReplica(t *testing.T) {
	w := newWorld(t)
	w.call(1, snapshot.CallOpen, &snapshot.OpenCall{Ref: snapshot.Ref{Hold: "backup", Group: 1}}, new(snapshot.OpenReply))
	if err := w.srv.placer.deleteReplica(w.srv.replicas.get(1)); err != nil {
		t.Fatal(err)
	}
	if _, err := (&backupService{holds: w.srv.holds}).readSnapshot(w.ctx, &snapshot.Ref{Hold: "backup", Group: 1}); !errs.Is(err, errs.Unavailable) {
		t.Errorf("the export did not end with the replica: %v", err)
	}
}

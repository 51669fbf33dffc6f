package core

import (
	"testing"

	"agentdrive/metaserver/meta"
)

// The leader ends a session that cannot close its write log, so that must not depend on chunk servers.
func TestSyncLogWaitsOnlyForCopiedRecords(t *testing.T) {
	h := withCredit(t, func(cfg *Config) { cfg.WriteLog = true })
	h.hold(meta.LeaseWrite, regular(10, 50, 1))
	h.hold(meta.LeaseWrite, regular(11, 0, 1))
	h.step(ClusterVersion{Version: meta.ClusterV4})
	h.write(10, 0, 10)
	h.request(Fsync{Ino: 10})
	one(h, take[AppendWriteLog](h), "appends")
	h.write(11, 0, testBlock)
	h.request(Fsync{Ino: 11})
	h.put() // is never stored

	fold := h.request(SyncLog{})
	if answers := take[Answer](h); len(answers) > 0 {
		t.Fatalf("answered before the record in flight is committed: %+v", answers)
	}
	h.ackLog()
	answers := take[Answer](h)
	if len(answers) != 2 || answers[1].ID != fold || answers[1].Err != nil {
		t.Fatalf("got %+v, want answers to the first fsync and to SyncLog", answers)
	}
}

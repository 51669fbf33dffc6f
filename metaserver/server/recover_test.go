package server

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/state"
	"agentdrive/replication/consensus"
)

// A mount may have seen only a few entries more than the survivor, in the same run.
func TestRecoveryEntriesDoNotPassForLostOnes(t *testing.T) {
	w := newWorld(t)
	cfg := Config{ID: 1, Dir: w.srv.cfg.Dir}
	if err := w.srv.upgrader.raise(w.ctx, w.srv.replicas.get(1)); err != nil {
		t.Fatal(err)
	}
	if _, err := w.srv.replicas.get(1).submit(w.ctx, &state.StartRun{ID: 7, Term: 1000}); err != nil {
		t.Fatal(err)
	}
	if err := w.srv.Close(); err != nil {
		t.Fatal(err)
	}
	var end uint64
	err := Recover(cfg, nil, func(_ []consensus.Peer, logs []LogEnd) error {
		end = logs[1].Index
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	var terms state.Lineage
	err = withRecovery(cfg, false, func(r recovery, _ *consensus.Survivor) error {
		return r.with(1, func(s *consensus.Survivor) error {
			return s.Preview(func(v kv.View) (err error) {
				terms, err = state.ReadLineage(v)
				return err
			})
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	for index, kept := range map[uint64]bool{end: true, end + 1: false, end + 2: false} {
		if got := terms.Contains(chunk.Position{Index: index, Run: 7}, end+10); got != kept {
			t.Errorf("the log ended at %d; contains %d: %v", end, index, got)
		}
	}
}

package consensus

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/replication/store"
)

func exportOf(g *Group) func(io.Writer) error {
	return func(w io.Writer) error {
		v, err := g.View()
		if err != nil {
			return err
		}
		defer v.Release()
		return v.Export(w)
	}
}

// rebuildAndRejoin checks that a stopped, damaged replica ends up like the leader.
func (c *cluster) rebuildAndRejoin(cfg Config) {
	t := c.t
	leader, _ := c.propose("add k")
	if rebuilt, err := RebuildState(cfg, exportOf(leader)); !rebuilt || err != nil {
		t.Fatal(rebuilt, err)
	}
	if rebuilt, err := RebuildState(cfg, nil); rebuilt || err != nil {
		t.Fatalf("an intact state was rebuilt: %v", err)
	}
	g := c.start(cfg.ID)
	leader, index := c.propose("add k")
	if err := g.WaitApplied(deadline(t), index); err != nil {
		t.Fatal(err)
	}
	if counter(t, g, "k") != counter(t, leader, "k") || counter(t, g, "uncommitted") != 0 || g.Health().CatchingUp {
		t.Fatalf("counter %d, the leader has %d; %+v", counter(t, g, "k"), counter(t, leader, "k"), g.Health())
	}
}

func TestDivergedReplicaIsRebuilt(t *testing.T) {
	c := newCluster(t)
	c.appliers[2].skips.Store(true)
	c.propose("add k")
	awaitStop(t, c.groups[2])
	cfg := c.groups[2].cfg
	c.stop(2)
	for _, fetch := range []func(io.Writer) error{
		func(io.Writer) error { return errCut },
		func(w io.Writer) error { _, err := w.Write([]byte("not an export")); return err },
	} {
		_, err := RebuildState(cfg, fetch)
		if _, openErr := Open(cfg); err == nil || !errs.Is(openErr, errs.Corrupt) {
			t.Fatalf("after a failed fetch: %v, %v", err, openErr)
		}
	}
	c.rebuildAndRejoin(cfg)
}

// The log of a deposed leader reaches beyond the export, with entries that never committed.
func TestRebuildDropsUncommittedEntries(t *testing.T) {
	c := newCluster(t)
	old, index := c.propose("add k")
	cfg := old.cfg
	c.isolate(cfg.ID, false)
	for old.LastIndex() < index+10 {
		if _, leading := old.IsLeading(); !leading {
			break
		}
		old.Propose([]byte("add uncommitted"))
	}
	c.stop(cfg.ID)
	if err := store.WriteFileAtomic(filepath.Join(cfg.Dir, stateName, "DAMAGED"), nil); err != nil {
		t.Fatal(err)
	}
	c.rebuildAndRejoin(cfg)
	if _, err := os.Stat(filepath.Join(cfg.Dir, scratchName)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the scratch store is left: %v", err)
	}
}

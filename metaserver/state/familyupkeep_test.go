package state

import (
	"bytes"
	"fmt"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

func (h *scenario) forkOf(parent *modelDrive) *modelDrive {
	h.serial++
	d := &modelDrive{id: meta.DriveID(h.serial), files: parent.files.clone()}
	h.do(&InitFork{Drive: d.id, From: meta.Version{Drive: parent.id}})
	return h.add(d)
}

// backup returns the pairs that a restore imports.
func (h *scenario) backup() (pairs []Pair) {
	named := map[meta.DriveID]bool{}
	for _, d := range h.drives {
		named[d.id] = true
	}
	tx := h.db.Begin()
	for done, err := false, error(nil); !done; h.must(err) {
		done, err = Quiesce(tx, tree.Stamp{Index: h.index + 1}, named)
	}
	h.must(tx.Scan(nil, nil, func(key, val []byte) bool {
		_, block, _, err := tree.DecodeBlock(key, val)
		h.must(err)
		if Restorable(1, key) && block.State != tree.BlockFreed {
			pairs = append(pairs, Pair{bytes.Clone(key), bytes.Clone(val)})
		}
		return true
	}))
	return pairs
}

// A restore imports the records of a deleted drive before the list of its forks, and a
// schedule before the pins. The leader's background work must not act on such a part.
func TestBackgroundWorkWaitsForARestore(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	fork := h.forkOf(h.drives[0])
	h.deleteDrive(h.drives[0])
	h.do(&CreateSnapshot{Drive: fork.id, Name: "kept"})
	fork.snapshots["kept"] = fork.files.clone()
	for range 50 {
		h.changeFiles(fork)
	}
	pairs := h.backup()

	h.world = newWorld(t, 1)
	h.do(&RaiseVersion{Version: meta.ClusterV3})
	for _, pair := range pairs {
		h.do(&Import{Backup: "b", Pairs: []Pair{pair}})
		h.prune()
		h.do(&Reclaim{Budget: 100})
	}
	h.verify()
	wantKind(t, h.internal(&CreateSnapshot{Drive: fork.id, Name: "auto", Scheduled: true}), errs.Busy)
	wantKind(t, h.internal(&Relocate{Drive: fork.id}), errs.Busy)
	h.do(&Import{Backup: "b", Done: true})
	h.deleteAll()
}

// countingTx counts lookups, seeks and scanned pairs.
type countingTx struct {
	kv.Tx
	reads int
}

func (c *countingTx) Get(key []byte) ([]byte, bool, error) {
	c.reads++
	return c.Tx.Get(key)
}

func (c *countingTx) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	c.reads++
	return c.Tx.Scan(lo, hi, func(key, val []byte) bool {
		c.reads++
		return fn(key, val)
	})
}

// doWithin applies an operation, which must not read more than limit times.
func (h *scenario) doWithin(limit int, op Internal) meta.Result {
	h.t.Helper()
	h.index++
	tx := h.db.Begin()
	counted := &countingTx{Tx: tx}
	res, err := (&Machine{Group: 1, version: meta.ClusterV3}).applyInternal(counted, tree.Stamp{Index: h.index}, op)
	h.must(err)
	tx.Commit()
	if counted.reads > limit {
		h.t.Fatalf("%T read %d times, want at most %d", op, counted.reads, limit)
	}
	return res
}

func TestPruneEntriesStaySmallWithManyForks(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	parent, layer := h.drives[0], h.space(h.drives[0]).Layer
	for i := range 300 {
		if i < 100 {
			h.do(&InitFork{Drive: meta.DriveID(1000 + i), From: meta.Version{Drive: parent.id}})
		}
		if !h.try(parent, mkdir(fmt.Sprint("later", i))) {
			t.Fatal("mkdir failed")
		}
	}
	h.deleteDrive(parent)
	for h.do(&Reclaim{Budget: 512}).(*meta.BytesResult).Data[0] == 0 {
	}
	pruned := 0
	for from := []byte{}; from != nil; {
		keys, next, err := layers.NewSearch(h.view(), 512).FindUnreachable(layer, from)
		h.must(err)
		h.doWithin(10_000, &Prune{Layer: layer, Keys: keys})
		from, pruned = next, pruned+len(keys)
	}
	if pruned < 400 {
		t.Errorf("pruned %d records, want the entries and inodes of 200 directories", pruned)
	}
}

// Each fork inherits the queued deletions of its parent.
func TestForksShareTheBudgetOfReclaim(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	parent := h.drives[0]
	h.resolveOrphans(parent, nil)
	h.collectAll()
	file := &copiedFile{mode: meta.ModeRegular | 0o644}
	parent.files["/large"] = file
	h.try(parent, &meta.Make{Parent: meta.RootIno, Name: "large", Mode: file.mode})
	h.scatter(parent, new(copiedFile), h.ino(parent, "/large"), 0, 128)
	h.try(parent, &meta.SetAttr{Ino: h.ino(parent, "/large"), Set: meta.SetSize})
	for range 50 {
		h.forkOf(parent)
	}
	for h.doWithin(5000, &Reclaim{Budget: 512}).(*meta.BytesResult).Data[0] == 0 {
	}
	h.verify()
}

// Blocks without a policy are left out of audits and counts, so cold ones must always have one.
func TestInheritedBlocksKeepAPolicyAfterTheirKeeper(t *testing.T) {
	h := newScenario(t, 1, map[string]int{})
	parent, layer := h.drives[0], h.space(h.drives[0]).Layer
	first, second := h.forkOf(parent), h.forkOf(parent)
	policy := meta.TierPolicy{Bucket: "s3://cold"}
	h.do(&SetTiers{first.id, policy})
	for _, step := range []struct{ deleted, keeper *modelDrive }{{parent, first}, {first, second}} {
		h.deleteDrive(step.deleted)
		h.collectAll()
		drives, err := TieredDrives(h.view())
		h.must(err)
		if got := drives[layer]; got.ID != step.keeper.id || got.Policy != policy {
			t.Fatalf("the parent's blocks follow %+v, want drive %d with %+v", got, step.keeper.id, policy)
		}
	}
}

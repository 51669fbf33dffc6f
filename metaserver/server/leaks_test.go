package server

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/internal/maintenance"
	"agentdrive/metaserver/internal/snapshot"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// leaky is a world in which a mount has stored a block after its session was swept.
type leaky struct {
	*cold
	ended   *session
	leakEnv *testEnv
	leaks   *maintenance.LeakCollector
}

var leakedBlock = chunk.BlockID{0xee}

func newLeaky(t *testing.T) *leaky {
	w := &leaky{cold: newCold(t)}
	w.ended, w.leakEnv = w.open(w.demo), w.env(1)
	w.call(1, meta.CallEndSession, &meta.EndSessionCall{Group: 1, Session: w.ended.welcome.Session}, &meta.Empty{})
	w.pass(w.maintainer)
	w.ended.put(leakedBlock, 1, 3)
	w.leaks = maintenance.NewLeakCollector(w.leakEnv.Env)
	w.must(w.leaks.Pass(w.ctx))
	return w
}

func (w *leaky) wantAfterDays(days int, servers string) {
	w.t.Helper()
	for range days {
		w.leakEnv.skip(maintenance.LeakInterval)
		w.must(w.leaks.Pass(w.ctx))
	}
	if got := w.has(leakedBlock); got != servers {
		w.t.Fatalf("the leaked block is on %q, want %q", got, servers)
	}
}

func (w *leaky) store(id chunk.BlockID, owner chunk.Owner, size int) {
	data := make([]byte, size)
	grant := chunk.Grant{Cluster: testCluster, Owner: owner, Rights: chunk.RightWrite}
	w.must(w.stores[2].Put(w.ctx, grant, chunk.Block{ID: id, Owner: owner, Data: data, Sums: chunk.Sums(data)}))
}

func TestOnlyLeakedBlocksAreDeleted(t *testing.T) {
	w := newLeaky(t)
	w.set(fourTwo, "")
	w.settle()
	unpublished, reserved, foreign, adopted := chunk.BlockID{1}, chunk.BlockID{2}, chunk.BlockID{3}, chunk.BlockID{4}
	w.se.put(unpublished, 2)
	w.must(w.leakEnv.Group.Submit(w.ctx, &state.ReserveBlocks{Reservation: tree.Reservation{Blocks: []tree.ReservedBlock{{ID: reserved, Len: 1}}}}))
	w.store(reserved, chunk.Owner{Group: 1}, 1)
	w.store(foreign, chunk.Owner{Group: 2}, 1)
	w.ended.put(adopted, 2)
	w.wantAfterDays(1, "13")
	w.se.write(w.se.file("adopted"), meta.NewBlock{ID: adopted, Epoch: 3, Len: 1, Acked: []chunk.ServerID{2}})
	w.down(3, true)
	w.wantAfterDays(3, "3")
	w.wantStored(6*len(w.blocks)+5, 0)
	w.wantReadable(1)
}

func TestLeaksWaitForABackup(t *testing.T) {
	w := newLeaky(t)
	w.call(1, snapshot.CallHold, &snapshot.HoldCall{ID: "b", Age: time.Second}, &meta.Empty{})
	w.wantAfterDays(4, "13")
	w.call(1, snapshot.CallHold, &snapshot.HoldCall{ID: "b", Release: true}, &meta.Empty{})
	w.wantAfterDays(1, "")
}

func TestLeaksStayAfterARollback(t *testing.T) {
	w := newLeaky(t)
	w.wantAfterDays(1, "13")
	w.must(w.leakEnv.Group.Submit(w.ctx, &state.SetRollback{Witnessed: chunk.Position{Index: 1 << 40}}))
	w.wantAfterDays(4, "13")
	w.call(1, meta.CallAcceptRollback, &meta.GroupCall{Group: 1}, &meta.AcceptRollbackReply{})
	w.wantAfterDays(2, "")
}

func TestManyLeaksAreLeftToTheOperator(t *testing.T) {
	w := newLeaky(t)
	w.store(chunk.BlockID{1}, chunk.Owner{Group: 1}, chunk.MaxBlock)
	w.wantAfterDays(4, "13")
}

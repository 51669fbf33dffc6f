package server_test

import (
	"testing"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/chunk/memstore"
	"agentdrive/chunkserver/chunktest"
	"agentdrive/chunkserver/server"
	"agentdrive/chunkserver/servertest"
	"agentdrive/internal/errs"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/rpc/memnet"
)

// An accepted rollback takes a group back to earlier Raft terms, which must not stay
// fenced off.
func TestAcceptedRollbackResetsFencing(t *testing.T) {
	id, dir := incarnation.New(time.Now()), t.TempDir()
	if err := incarnation.Store(dir, id); err != nil {
		t.Fatal(err)
	}
	n := memnet.New()
	cfg := server.Config{Cluster: chunktest.Cluster, Key: chunktest.Key, Dir: dir, Dial: n.Host("c1").Dial}
	c := dial(t, n.Host("m1"), servertest.Serve(t, n.Host("c1"), "c1:0", memstore.New(chunktest.Cluster), cfg))
	grant := func(group uint32, term uint64, rights uint8) chunk.Grant {
		g := chunk.Grant{Cluster: chunktest.Cluster, Owner: chunk.Owner{Group: group}, Rights: rights}
		g.SetFormation(id)
		g.Fence(chunk.FencingToken{Term: term, Sequence: 1})
		return chunktest.Signed(g)
	}
	deleteIn := func(group uint32, term uint64) error {
		return c.Delete(t.Context(), grant(group, term, chunk.RightDelete), []chunk.BlockID{{1}})
	}
	announce := func(at chunk.Position) error {
		_, err := c.Report(t.Context(), grant(1, 2, chunk.RightRead), at, nil)
		return err
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(deleteIn(1, 9))
	must(deleteIn(2, 9))
	must(announce(chunk.Position{Index: 100}))
	chunktest.WantKind(t, deleteIn(1, 2), errs.Stale)

	must(announce(chunk.Position{Epoch: 1, Index: 50}))
	must(deleteIn(1, 2))
	chunktest.WantKind(t, deleteIn(2, 2), errs.Stale)

	must(announce(chunk.Position{Epoch: 1, Index: 51}))
	chunktest.WantKind(t, deleteIn(1, 1), errs.Stale)
}

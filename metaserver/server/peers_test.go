package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/replication/consensus"
)

func testPeers(t *testing.T, w *world) {
	p := newPeers(rpc.Secured{Network: w.net.Host("m2"), Key: testKey})
	defer p.close()
	server := consensus.Peer{ID: 1, Addr: metaAddr}
	own, other := groupPeers{p, 1, w.srv.cfg.Mux}, groupPeers{p, 2, w.srv.cfg.Mux}
	first := must(p.conns.Get(metaAddr))
	group := w.srv.replicas.get(1).group
	last := group.LastIndex()
	if got := must(own.ask(w.ctx, server)); got.Term != group.CurrentTerm() || got.Last < last {
		t.Errorf("%+v in term %d at index %d", got, group.CurrentTerm(), last)
	}
	if got := must(own.AskReport(w.ctx, server)); got.CatchingUp {
		t.Errorf("the leader reports %+v", got)
	}
	_, err := other.AskTerm(w.ctx, server)
	wantError(t, err, errs.Invalid, "no group 2")
	if must(p.conns.Get(metaAddr)) != first {
		t.Error("two connections to one server")
	}
	if err := p.close(); err != nil {
		t.Fatal(err)
	}
	_, err = own.AskTerm(w.ctx, server)
	wantError(t, err, errs.Unavailable, "shutting down")
}

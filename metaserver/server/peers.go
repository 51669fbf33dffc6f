package server

import (
	"context"
	"fmt"

	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
	"agentdrive/replication/consensus"
	"agentdrive/replication/store"
)

// The service Peer: what metadata servers ask each other besides Raft.
const (
	peerService = "agentdrive.meta.v1.Peer"
	callTerm    = "Term"   // TermCall -> TermReply
	callReport  = "Report" // TermCall -> reportReply
)

// Version 2 tells the end of the log.
const peerVersion = 2

// TermCall asks for the current term of a group and the end of its log.
type TermCall struct{ Group uint32 }

// Wire codes the group.
func (x *TermCall) Wire(c *wire.Coder) { c.U32(&x.Group) }

// TermReply answers TermCall.
type TermReply struct {
	Term uint64
	Last uint64 // index of the last entry
}

// Wire codes the fields in order.
func (x *TermReply) Wire(c *wire.Coder) {
	c.U64(&x.Term)
	if c.Version() >= 2 {
		c.U64(&x.Last)
	}
}

// errorCodec carries errs.Error through gRPC.
func errorCodec(peer string) rpc.ErrorCodec {
	return rpc.ErrorCodec{
		ToWire:   rpcerr.ToStatus,
		FromWire: func(err error) error { return rpcerr.FromStatus("metaserver", peer, err) },
	}
}

// peers keeps connections to the other metadata servers.
type peers struct{ conns *rpc.Clients }

func newPeers(n rpc.Network) *peers {
	return &peers{rpc.NewClients(n, errs.E("peer.dial", errs.Unavailable, "the server is shutting down", nil))}
}

func (p *peers) call(ctx context.Context, addr string, method rpc.Method, req []byte) ([]byte, error) {
	cc, err := p.conns.Get(addr)
	if err != nil {
		return nil, err
	}
	return rpc.CallUnary(ctx, cc, errorCodec(addr), method, req)
}

func (p *peers) close() error { return p.conns.Close() }

// groupPeers asks about one group.
type groupPeers struct {
	*peers
	group uint32
	mux   *rpc.Mux // knows this server's cluster incarnation
}

// AskTerm implements consensus.TermPeers.
func (p groupPeers) AskTerm(ctx context.Context, peer consensus.Peer) (uint64, error) {
	r, err := p.ask(ctx, peer)
	return r.Term, err
}

// AskLast implements consensus.TermPeers.
func (p groupPeers) AskLast(ctx context.Context, peer consensus.Peer) (uint64, error) {
	r, err := p.ask(ctx, peer)
	return r.Last, err
}

func (p groupPeers) ask(ctx context.Context, peer consensus.Peer) (reply TermReply, err error) {
	err = p.call(ctx, peer, callTerm, peerVersion, &reply)
	return reply, err
}

func (p groupPeers) call(ctx context.Context, peer consensus.Peer, method string, version uint8, reply wire.Message) error {
	b, err := p.peers.call(ctx, peer.Addr, rpc.Method{Service: peerService, Name: method}, wire.Marshal(nil, version, &TermCall{p.group}))
	if err != nil {
		return err
	}
	if err := wire.Unmarshal(b, version, reply); err != nil {
		return errs.E("peer.call", errs.Other, "from "+peer.Addr, err)
	}
	return nil
}

// answerTerm serves callTerm.
func (r *replicaSet) answerTerm(_ context.Context, req []byte) ([]byte, error) {
	var call TermCall
	if err := wire.Unmarshal(req, peerVersion, &call); err != nil {
		return nil, err
	}
	h, err := r.host(call.Group)
	if err != nil {
		return nil, errs.E("peer.term", errs.Other, fmt.Sprintf("group %d", call.Group), err)
	}
	return wire.Marshal(nil, peerVersion, &TermReply{h.group.CurrentTerm(), h.group.LastIndex()}), nil
}

const reportVersion = 1

// reportReply answers callReport.
type reportReply consensus.Report

// Wire codes the fields in order.
func (x *reportReply) Wire(c *wire.Coder) {
	c.Bool(&x.LowSpace)
	c.Bool(&x.CatchingUp)
	wire.List(c, &x.Digests, func(c *wire.Coder, d *store.Digest) { d.Wire(c) })
}

// AskReport implements consensus.ReportPeers. Older servers lack the call.
func (p groupPeers) AskReport(ctx context.Context, peer consensus.Peer) (consensus.Report, error) {
	var reply reportReply
	err := p.call(withClusterIncarnation(ctx, p.mux.Incarnation()), peer, callReport, reportVersion, &reply)
	return consensus.Report(reply), err
}

// answerReport serves callReport.
func (r *replicaSet) answerReport(_ context.Context, req []byte) ([]byte, error) {
	var call TermCall
	if err := wire.Unmarshal(req, reportVersion, &call); err != nil {
		return nil, err
	}
	h, err := r.host(call.Group)
	if err != nil {
		return nil, err
	}
	reply := reportReply(h.group.Report())
	return wire.Marshal(nil, reportVersion, &reply), nil
}

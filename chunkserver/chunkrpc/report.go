package chunkrpc

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/wire"
)

// gRPC methods that servers up to release da1075a lack.
const (
	Report = "Report" // ReportRequest -> ReportReply
	Owners = "Owners" // OwnersRequest -> OwnersReply
)

// ReportRequest announces the position of the grant's group, and asks for a report on
// it. Group 0 asks for a report on all groups.
type ReportRequest struct {
	Grant    chunk.Grant
	Position chunk.Position
	Noted    []chunk.BlockID // failed reads that the server may forget
}

// Wire codes the fields in order.
func (r *ReportRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	r.Position.Wire(c)
	codeIDs(c, &r.Noted)
}

// ReportReply answers ReportRequest.
type ReportReply struct{ chunk.Report }

// Wire codes the fields in order.
func (r *ReportReply) Wire(c *wire.Coder) {
	c.String(&r.Version)
	r.Position.Wire(c)
	codeIDs(c, &r.FailedReads)
}

// OwnersRequest adds, removes and then lists the owner tokens of the grant's group in
// a bucket.
type OwnersRequest struct {
	Grant  chunk.Grant
	Bucket string
	Add    string // may be empty
	Remove []string
}

// Wire codes the fields in order.
func (r *OwnersRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	c.String(&r.Bucket)
	c.String(&r.Add)
	wire.List(c, &r.Remove, (*wire.Coder).String)
}

// OwnersReply answers OwnersRequest.
type OwnersReply struct{ Tokens []string }

// Wire codes the list.
func (r *OwnersReply) Wire(c *wire.Coder) { wire.List(c, &r.Tokens, (*wire.Coder).String) }

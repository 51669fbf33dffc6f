// Package chunkrpc is the protocol between chunk servers and their clients. All
// messages have a header, a wire record of version 2. Those that carry the bytes
// of a block travel on data connections, everything else in unary calls of the
// gRPC service agentdrive.chunk.v1.Chunk, whose messages are headers.
//
//	Call    Request header   payload   Reply header   payload       Way
//	Put     PutRequest       data      Empty                        data
//	Get     GetRequest                 GetReply       data          data
//	Fetch   FetchRequest               FetchReply     whole block   data
//	Has     HasRequest                 HasReply                     gRPC
//	Delete  DeleteRequest              Empty                        gRPC
//	List    ListRequest                ListReply                    gRPC
//	Status  Empty                      StatusReply                  gRPC
//	Health  HealthRequest              HealthReply                  gRPC
//	Pull    PullRequest                PullReply                    gRPC
//	Slices  Empty                      Empty                        gRPC
//
// The calls for cold blocks are listed in cold.go, and newer ones in report.go.
//
// A data connection begins with rpc.DataStart. Then requests and replies take
// turns, each one frame (see WriteFrame). The payload is written from where it
// lies and read to where it is wanted; gRPC would copy it three times on its way,
// in pieces of 16 KiB. Either end may close the connection at any time; a caller
// whose connection ended before the reply began may ask again on another one.
//
// A client may send several Gets at once. Servers of every release answer them in order.
//
// Errors are packed by package rpcerr.
//
// This package is not a supported API.
package chunkrpc

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/rpc/rpcerr"
	"agentdrive/internal/wire"
)

// Service is the gRPC service name; Version the newest version of the headers.
const (
	Service = "agentdrive.chunk.v1.Chunk"
	Version = 2
)

// Names of the gRPC methods.
const (
	Has    = "Has"
	Delete = "Delete"
	List   = "List"
	Status = "Status"
	Health = "Health"
	Pull   = "Pull"
	Slices = "Slices" // succeeds if the server serves a chunk.Slice
)

// Adopts is a gRPC method, Empty -> Empty. It succeeds if the server gives a group the blocks of drives that have moved to it.
const Adopts = "Adopts"

// Empty has no fields.
type Empty struct{}

// Wire codes nothing.
func (*Empty) Wire(*wire.Coder) {}

// PutRequest stores the payload.
type PutRequest struct {
	Grant chunk.Grant
	ID    chunk.BlockID
	Owner chunk.Owner
	Sums  []uint32
}

// Wire codes the fields in order.
func (r *PutRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	r.ID.Wire(c)
	r.Owner.Wire(c)
	wire.List(c, &r.Sums, wire.Uint[uint32])
}

// GetRequest reads a range.
type GetRequest struct {
	Grant  chunk.Grant
	ID     chunk.BlockID
	Off    uint32
	Length uint32
}

// Wire codes the fields in order.
func (r *GetRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	r.ID.Wire(c)
	c.U32(&r.Off)
	c.U32(&r.Length)
}

// GetReply guards the payload on its way.
type GetReply struct{ Sum uint32 } // CRC32C of the payload

// Wire codes the field.
func (r *GetReply) Wire(c *wire.Coder) { c.U32(&r.Sum) }

// FetchRequest asks for a whole block: what a repairing server does.
type FetchRequest struct {
	Grant chunk.Grant
	ID    chunk.BlockID
}

// Wire codes the fields in order.
func (r *FetchRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	r.ID.Wire(c)
}

// FetchReply describes the payload.
type FetchReply struct {
	Owner chunk.Owner
	Sums  []uint32
}

// Wire codes the fields in order.
func (r *FetchReply) Wire(c *wire.Coder) {
	r.Owner.Wire(c)
	wire.List(c, &r.Sums, wire.Uint[uint32])
}

func codeIDs(c *wire.Coder, ids *[]chunk.BlockID) {
	wire.List(c, ids, func(c *wire.Coder, id *chunk.BlockID) { id.Wire(c) })
}

// HasRequest asks which blocks are stored.
type HasRequest struct {
	Grant chunk.Grant
	IDs   []chunk.BlockID
}

// Wire codes the fields in order.
func (r *HasRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	codeIDs(c, &r.IDs)
}

// HasReply answers in the order of the request.
type HasReply struct{ Has []bool }

// Wire codes the field.
func (r *HasReply) Wire(c *wire.Coder) {
	wire.List(c, &r.Has, func(c *wire.Coder, b *bool) { c.Bool(b) })
}

// DeleteRequest removes blocks.
type DeleteRequest struct {
	Grant chunk.Grant
	IDs   []chunk.BlockID
}

// Wire codes the fields in order.
func (r *DeleteRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	codeIDs(c, &r.IDs)
}

// ListRequest asks for blocks in order of id.
type ListRequest struct {
	Grant chunk.Grant
	Owned bool // only Owner's
	Owner chunk.Owner
	After chunk.BlockID
	Limit int64
}

// Wire codes the fields in order; Owner only if Owned.
func (r *ListRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	c.Bool(&r.Owned)
	if r.Owned {
		r.Owner.Wire(c)
	}
	r.After.Wire(c)
	c.I64(&r.Limit)
}

// ListReply describes blocks.
type ListReply struct{ Infos []chunk.Info }

// Wire codes the field.
func (r *ListReply) Wire(c *wire.Coder) { wire.List(c, &r.Infos, codeInfo) }

func codeInfo(c *wire.Coder, i *chunk.Info) {
	i.ID.Wire(c)
	i.Owner.Wire(c)
	c.U32(&i.Len)
}

// StatusReply describes the store.
type StatusReply struct{ chunk.Status }

// Wire codes the fields in order.
func (r *StatusReply) Wire(c *wire.Coder) {
	c.U64(&r.Blocks)
	c.U64(&r.Live)
	c.U64(&r.Used)
	c.U64(&r.Free)
	c.Bool(&r.ReadOnly)
}

// PullRequest asks the server to fetch blocks from another one.
type PullRequest struct {
	Grant chunk.Grant
	From  string // address of the other server
	IDs   []chunk.BlockID
}

// Wire codes the fields in order.
func (r *PullRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	c.String(&r.From)
	codeIDs(c, &r.IDs)
}

// PullReply answers in the order of the request.
type PullReply struct{ Results []rpcerr.Record }

// Wire codes the field.
func (r *PullReply) Wire(c *wire.Coder) {
	wire.List(c, &r.Results, func(c *wire.Coder, e *rpcerr.Record) { e.Wire(c) })
}

// HealthRequest asks for the health of the store.
type HealthRequest struct{ Grant chunk.Grant }

// Wire codes the field.
func (r *HealthRequest) Wire(c *wire.Coder) { r.Grant.Wire(c) }

// HealthReply answers HealthRequest.
type HealthReply struct{ chunk.Health }

// Wire codes the fields in order.
func (r *HealthReply) Wire(c *wire.Coder) {
	c.U64(&r.Incarnation)
	codeIDs(c, &r.Damaged)
	c.String(&r.Failure)
	wire.Uint(c, &r.Server)
}

package chunkrpc

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/wire"
)

// The gRPC methods for cold blocks. Servers of the first release lack them.
const (
	Convert       = "Convert"       // ColdRequest -> FetchReply, or chunk.Layout if it is encrypted
	RebuildShard  = "RebuildShard"  // ColdRequest -> Empty
	CheckBucket   = "CheckBucket"   // BucketRequest -> Empty
	PrepareBucket = "PrepareBucket" // BucketRequest -> Empty
	DeleteObjects = "DeleteObjects" // BucketRequest -> Empty
	ListObjects   = "ListObjects"   // BucketRequest -> ListReply
)

// Decrypts (Empty -> Empty) exists on servers that support chunk.Encryption.
const Decrypts = "Decrypts"

// CheckSource (ColdRequest -> Empty) exists on servers that support chunk.Source.
const CheckSource = "CheckSource"

// CheckService (ServiceRequest -> Empty) exists on servers that support chunk.Service.
const CheckService = "CheckService"

// ServiceRequest names an object in a user's bucket, or without Source.Name only the location.
type ServiceRequest struct {
	Grant   chunk.Grant
	Source  chunk.Source
	Service chunk.Service
	// Implied makes the check fail with errs.Invalid unless the server's own AWS variables name the same endpoint.
	Implied bool
}

// Wire codes the fields in order.
func (r *ServiceRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	r.Source.Wire(c)
	r.Service.Wire(c)
	c.Bool(&r.Implied)
}

// ColdRequest names a cold block.
type ColdRequest struct {
	Grant chunk.Grant
	Block chunk.ColdBlock
	Shard uint8 // for RebuildShard
}

// Wire codes the fields in order.
func (r *ColdRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	r.Block.Wire(c)
	c.U8(&r.Shard)
}

// BucketRequest names the objects of the grant's group in a bucket.
type BucketRequest struct {
	Grant  chunk.Grant
	Bucket string
	IDs    []chunk.BlockID // for DeleteObjects
	After  chunk.BlockID   // for ListObjects
}

// Wire codes the fields in order.
func (r *BucketRequest) Wire(c *wire.Coder) {
	r.Grant.Wire(c)
	c.String(&r.Bucket)
	codeIDs(c, &r.IDs)
	r.After.Wire(c)
}

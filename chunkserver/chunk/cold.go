package chunk

import (
	"encoding/binary"
	"slices"

	"agentdrive/internal/crypt"
	"agentdrive/internal/erasure"
	"agentdrive/internal/wire"
)

// PiecePrefix is how many leading bytes the id of a piece shares with its block's.
const PiecePrefix = 12

// Layout says where a cold block is stored in place of its copies. Its pieces are
// either shards on chunk servers, or one object in S3. A block with a Source has no pieces.
type Layout struct {
	// Tag, of 24 bits, is new for each conversion, so that the ids of discarded
	// pieces are not used again.
	Tag     uint32
	Scheme  erasure.Scheme
	Servers []ServerID // of each shard
	Bucket  string     // s3://BUCKET/PREFIX, if there is no Scheme

	Owner Owner    // of the copies
	Sums  []uint32 // of the block

	Encryption *Encryption `json:",omitempty"` // of an object, from cluster version 3

	// Source, from cluster version 5, replaces all fields above but Owner. Bucket stays empty,
	// so nothing that deletes or audits the cluster's own objects finds a name here.
	Source *Source `json:",omitempty"`
}

// Source is a range of an object in a user's bucket. The cluster only reads that object.
type Source struct {
	Mirror   uint64 // the drive that imported the object
	Location string // s3://BUCKET/PREFIX
	Name     string // the object's key below the prefix
	Version  string // empty if the bucket keeps no versions
	ETag     string
	Size     uint64 // of the object
	Offset   uint64 // of the block in the object
}

// URL returns s3://BUCKET/KEY.
func (s *Source) URL() string { return s.Location + "/" + s.Name }

// Wire codes the fields in order.
func (s *Source) Wire(c *wire.Coder) {
	c.U64(&s.Mirror)
	c.String(&s.Location)
	c.String(&s.Name)
	c.String(&s.Version)
	c.String(&s.ETag)
	c.U64(&s.Size)
	c.U64(&s.Offset)
}

// Service says where a user's bucket is, and names its credentials. It holds no secret.
// The zero value stands for the AWS variables of each process, as before cluster version 6.
type Service struct {
	Endpoint string `json:"endpoint,omitempty"`
	Region   string `json:"region,omitempty"`
	Profile  string `json:"profile,omitempty"` // of the AWS credentials and config files; empty: the default credentials
	Unsigned bool   `json:"unsigned,omitempty"`
}

// Wire codes the fields in order.
func (s *Service) Wire(c *wire.Coder) {
	c.String(&s.Endpoint)
	c.String(&s.Region)
	c.String(&s.Profile)
	c.Bool(&s.Unsigned)
}

// Encryption describes an object that has one frame of package crypt for each stride.
type Encryption struct {
	Key    crypt.Key // random, and stored nowhere else
	Frames []uint32  // their lengths
}

const (
	// tagEncrypted is set in the coded Tag of a layout that ends with an Encryption.
	tagEncrypted = 1 << 24
	// tagSource is the coded Tag of a layout that has only an Owner and a Source.
	tagSource = 1 << 25
)

// Wire codes the fields in order.
func (l *Layout) Wire(c *wire.Coder) {
	tag := l.Tag
	if l.Encryption != nil {
		tag |= tagEncrypted
	}
	if l.Source != nil {
		tag = tagSource
	}
	c.U32(&tag)
	if tag == tagSource {
		if c.Decoding() {
			*l = Layout{Source: new(Source)}
		}
		l.Owner.Wire(c)
		l.Source.Wire(c)
		return
	}
	if c.Decoding() {
		l.Tag, l.Encryption, l.Source = tag&^tagEncrypted, nil, nil
		if tag&tagEncrypted != 0 {
			l.Encryption = new(Encryption)
		}
	}
	c.U8(&l.Scheme.Data)
	c.U8(&l.Scheme.Parity)
	wire.List(c, &l.Servers, wire.Uint[ServerID])
	c.String(&l.Bucket)
	l.Owner.Wire(c)
	wire.List(c, &l.Sums, wire.Uint[uint32])
	if e := l.Encryption; e != nil {
		c.Fixed(e.Key[:])
		wire.List(c, &e.Frames, wire.Uint[uint32])
	}
	if c.Decoding() && c.Err() == nil && (len(l.Servers) != l.Scheme.Shards() || l.InS3() && len(l.Servers) > 0 || !l.InS3() && !l.Scheme.Valid()) {
		c.Fail("layout %v on %d servers", l.Scheme, len(l.Servers))
	}
}

// InS3 reports whether the block is an object of the S3 tier, which the cluster owns.
func (l *Layout) InS3() bool { return l.Bucket != "" }

// PieceID returns the id of a block's shard, or with index 0 that of its object.
func (l *Layout) PieceID(block BlockID, index int) BlockID {
	binary.BigEndian.PutUint32(block[PiecePrefix:], l.Tag<<8|uint32(index))
	return block
}

// ShardOn returns the index of the shard that a server holds, or -1.
func (l *Layout) ShardOn(server ServerID) int { return slices.Index(l.Servers, server) }

// ColdBlock is what a chunk server needs to read or write the pieces of a block.
type ColdBlock struct {
	ID     BlockID
	Group  uint32
	Len    uint32
	Layout Layout
	Addrs  []string // of Layout.Servers; "" for one that has been removed

	// Service, of Layout.Source, is only in the leader's answer to a lookup. Wire leaves it out.
	Service Service `json:",omitzero"`
}

// Wire codes the fields in order.
func (b *ColdBlock) Wire(c *wire.Coder) {
	b.ID.Wire(c)
	c.U32(&b.Group)
	c.U32(&b.Len)
	b.Layout.Wire(c)
	wire.List(c, &b.Addrs, (*wire.Coder).String)
	if c.Decoding() && c.Err() == nil && (len(b.Addrs) != len(b.Layout.Servers) || b.Len == 0 || b.Len > MaxBlock) {
		c.Fail("cold block of %d bytes with %d addresses", b.Len, len(b.Addrs))
	}
}

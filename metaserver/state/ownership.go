package state

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/incarnation"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// The operations of this file record what the cluster owns and may delete. Each is also the stored
// record. A restore copies none of them.

// SetFormation gives the cluster its incarnation ID; later ones are ignored. Group 0.
type SetFormation struct {
	ID incarnation.ID
	// Adopted: the cluster existed before, so its chunk servers have blocks and no cluster incarnation.
	Adopted bool
}

// Wire codes the fields in order.
func (x *SetFormation) Wire(c *wire.Coder) {
	c.Fixed(x.ID[:])
	c.Bool(&x.Adopted)
}

func keyClusterIncarnation() []byte { return append(prefix(spaceCounter), "formation"...) }

// Formation reads the cluster's incarnation ID, which is zero until the cluster has one.
func Formation(v kv.View) (stored SetFormation, err error) {
	_, err = load(v, keyClusterIncarnation(), &stored)
	return stored, err
}

func (x *SetFormation) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	if current, err := Formation(tx); err != nil || !current.ID.IsZero() {
		return nil, err
	}
	store(tx, keyClusterIncarnation(), x)
	return nil, bumpMapVersion(tx)
}

// ClaimBucket is a drive group's half of the proof that it owns its objects in a bucket.
type ClaimBucket struct {
	Bucket string
	// Tokens are those that the group has put into the bucket lately, or is about to.
	Tokens []string
	// Directories identifies the metadata servers' data directories. A copy of a
	// directory has another identity.
	Directories []uint64
}

// Wire codes the fields in order.
func (x *ClaimBucket) Wire(c *wire.Coder) {
	c.String(&x.Bucket)
	wire.List(c, &x.Tokens, (*wire.Coder).String)
	wire.List(c, &x.Directories, wire.Uint[uint64])
}

func (x *ClaimBucket) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	store(tx, keyClaim(x.Bucket), x)
	return nil, nil
}

func keyClaim(bucket string) []byte { return append(prefix(spaceClaim), bucket...) }

// BucketClaim reads the group's claim to a bucket, which has no Tokens if there is none.
func BucketClaim(v kv.View, bucket string) (claim ClaimBucket, err error) {
	_, err = load(v, keyClaim(bucket), &claim)
	return claim, err
}

// SetLostObjects replaces the list of a drive group's blocks whose S3 objects cannot
// be read.
type SetLostObjects struct {
	Blocks []chunk.BlockID
	Cause  string // of the last failure
}

// Wire codes the fields in order.
func (x *SetLostObjects) Wire(c *wire.Coder) {
	wire.List(c, &x.Blocks, func(c *wire.Coder, id *chunk.BlockID) { id.Wire(c) })
	c.String(&x.Cause)
}

func (x *SetLostObjects) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	store(tx, keyLostObjects(), x)
	return nil, nil
}

func keyLostObjects() []byte { return append(prefix(spaceCounter), "lost-objects"...) }

// LostObjects reads the group's last SetLostObjects.
func LostObjects(v kv.View) (lost SetLostObjects, err error) {
	_, err = load(v, keyLostObjects(), &lost)
	return lost, err
}

package state

import (
	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/formation"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
)

// The operations of this file record what the cluster owns and may delete. They need
// meta.ClusterV3, and their result is *meta.EmptyResult. Each is also the stored record.
// A restore copies none of them.

// SetFormation gives the cluster its formation; later ones are ignored. Group 0.
type SetFormation struct{ ID formation.ID }

func (*SetFormation) internalKind() uint8 { return kindSetFormation }

// Wire codes the ID.
func (x *SetFormation) Wire(c *wire.Coder) { c.Fixed(x.ID[:]) }

func keyFormation() []byte { return append(prefix(spaceCounter), "formation"...) }

// Formation reads the cluster's formation, which is zero until it has one.
func Formation(v kv.View) (formation.ID, error) {
	var stored SetFormation
	_, err := load(v, keyFormation(), &stored)
	return stored.ID, err
}

func setFormation(tx kv.Tx, op *SetFormation) error {
	if current, err := Formation(tx); err != nil || !current.IsZero() {
		return err
	}
	store(tx, keyFormation(), op)
	return bumpMapVersion(tx)
}

// SetRollback records whether a drive group has lost part of its history.
type SetRollback struct {
	Epoch uint64 // of the group's chunk.Position
	// Witnessed is a position beyond the group's own that a chunk server has seen.
	// Unless it is zero, the group deletes nothing.
	Witnessed chunk.Position
}

func (*SetRollback) internalKind() uint8 { return kindSetRollback }

// Wire codes the fields in order.
func (x *SetRollback) Wire(c *wire.Coder) {
	c.U64(&x.Epoch)
	x.Witnessed.Wire(c)
}

// Pending reports whether a rollback has been found and not accepted.
func (x SetRollback) Pending() bool { return x.Witnessed != chunk.Position{} }

func keyRollback() []byte { return append(prefix(spaceCounter), "rollback"...) }

// Rollback reads the group's last SetRollback.
func Rollback(v kv.View) (r SetRollback, err error) {
	_, err = load(v, keyRollback(), &r)
	return r, err
}

// setRollback ignores a finding that was made before the last rollback was accepted.
func setRollback(tx kv.Tx, op *SetRollback) error {
	current, err := Rollback(tx)
	if err == nil && op.Epoch >= current.Epoch {
		store(tx, keyRollback(), op)
	}
	return err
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

func (*ClaimBucket) internalKind() uint8 { return kindClaimBucket }

// Wire codes the fields in order.
func (x *ClaimBucket) Wire(c *wire.Coder) {
	c.String(&x.Bucket)
	wire.List(c, &x.Tokens, (*wire.Coder).String)
	wire.List(c, &x.Directories, wire.Uint[uint64])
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

func (*SetLostObjects) internalKind() uint8 { return kindSetLostObjects }

// Wire codes the fields in order.
func (x *SetLostObjects) Wire(c *wire.Coder) {
	wire.List(c, &x.Blocks, func(c *wire.Coder, id *chunk.BlockID) { id.Wire(c) })
	c.String(&x.Cause)
}

func keyLostObjects() []byte { return append(prefix(spaceCounter), "lost-objects"...) }

// LostObjects reads the group's last SetLostObjects.
func LostObjects(v kv.View) (lost SetLostObjects, err error) {
	_, err = load(v, keyLostObjects(), &lost)
	return lost, err
}

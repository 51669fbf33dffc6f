package state

import (
	"encoding/binary"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// serviceRecord is shared by the family of a mirror, from meta.ClusterV6.
type serviceRecord struct {
	Mirror  meta.DriveID
	Service chunk.Service
	Copying bool
}

// Wire codes the fields in order.
func (x *serviceRecord) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Mirror)
	x.Service.Wire(c)
	c.Bool(&x.Copying)
}

func keyServices() []byte { return append(prefix(spaceCounter), "service"...) }

func keyService(mirror meta.DriveID) []byte {
	return binary.BigEndian.AppendUint64(keyServices(), uint64(mirror))
}

func loadService(v kv.View, mirror meta.DriveID) (r serviceRecord, err error) {
	_, err = load(v, keyService(mirror), &r)
	return r, err
}

// ServiceOf returns the service of the blocks that a mirror has imported, also if that drive has been deleted.
func ServiceOf(v kv.View, mirror meta.DriveID) (chunk.Service, error) {
	r, err := loadService(v, mirror)
	return r.Service, err
}

// SetService records the service of a drive's family. Idempotent.
type SetService struct {
	Drive   meta.DriveID
	Service chunk.Service
}

// Wire codes the fields in order.
func (x *SetService) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	x.Service.Wire(c)
}

func (x *SetService) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	_, source, err := sourcedDrive(tx, x.Drive)
	if err == nil {
		store(tx, keyService(source.Mirror), &serviceRecord{source.Mirror, x.Service, source.Copying})
	}
	return nil, err
}

// SetCopying starts or cancels the copy before a Detach. The mirror stays read-only meanwhile, so a cancellation loses nothing. Idempotent.
type SetCopying struct {
	Drive   meta.DriveID
	Copying bool
}

// Wire codes the fields in order.
func (x *SetCopying) Wire(c *wire.Coder) {
	wire.Uint(c, &x.Drive)
	c.Bool(&x.Copying)
}

func (x *SetCopying) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	d, source, err := sourcedDrive(tx, x.Drive)
	if err != nil {
		return nil, err
	} else if isBeingFilled(source) {
		return nil, errBeingFilled(&d, source)
	}
	store(tx, keyService(source.Mirror), &serviceRecord{source.Mirror, source.Service, x.Copying})
	return nil, nil
}

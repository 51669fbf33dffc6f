package state

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// SetLayout replaces the layout of the drive groups, and is its stored record. errs.Again: the
// stored revision is not the one before.
type SetLayout struct {
	Layout meta.GroupLayout
	InUse  uint32 // the new Cluster.Groups
}

// Wire codes the fields in order.
func (x *SetLayout) Wire(c *wire.Coder) {
	l := &x.Layout
	c.U64(&l.Revision)
	c.U32(&l.Replicas)
	c.U64(&l.GroupSize)
	c.U32(&l.MinGroups)
	wire.List(c, &l.Groups, func(c *wire.Coder, p *meta.GroupPlacement) {
		wire.List(c, &p.Servers, (*wire.Coder).U32)
		wire.List(c, &p.Target, (*wire.Coder).U32)
		c.U64(&p.Recovery)
	})
	wire.List(c, &l.BalancedFor, (*wire.Coder).U32)
	c.U32(&x.InUse)
}

func keyLayout() []byte { return append(prefix(spaceCounter), "group-layout"...) }

// Layout reads the layout of the drive groups from group 0. It returns nil if there is none.
func Layout(v kv.View) (*meta.GroupLayout, error) {
	var stored SetLayout
	if ok, err := load(v, keyLayout(), &stored); err != nil || !ok {
		return nil, err
	}
	return &stored.Layout, nil
}

var errLayoutChanged = errs.E("", errs.Again, "the placement of the drive groups has just changed", nil)

func (x *SetLayout) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	var stored SetLayout
	if _, err := load(tx, keyLayout(), &stored); err != nil {
		return nil, err
	}
	var cluster Cluster
	formed, err := load(tx, keyCluster(), &cluster)
	if err != nil {
		return nil, err
	}
	if !formed || x.Layout.Revision != stored.Layout.Revision+1 || x.InUse < cluster.Groups {
		return nil, errLayoutChanged
	}
	cluster.Groups = x.InUse
	store(tx, keyCluster(), &cluster)
	store(tx, keyLayout(), x)
	return nil, bumpMapVersion(tx)
}

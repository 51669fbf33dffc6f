package state

import (
	"cmp"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// A group that has gone back to an older state may have forgotten that drives left it. It would
// delete their blocks, so it learns of those moves from the groups that have the drives.

// Arrivals lists some of the drives above after that are in this group, and have once left the group from.
func Arrivals(v kv.View, from uint32, after meta.DriveID) (list []Residence, err error) {
	err = scanRange(v, keyResidence(after+1), end(prefix(spaceResidence)), func(r *Residence) bool {
		if r.Group == 0 && slices.Contains(r.Earlier, from) {
			list = append(list, *r)
		}
		return len(list) < batchRecords
	})
	return list, err
}

// NoteDepartures records the Arrivals of the group To, as far as they are news. A family that is
// still here must have been given up first: see Outdated.
type NoteDepartures struct {
	To       uint32
	Arrivals []Residence
}

// Wire codes the fields in order.
func (x *NoteDepartures) Wire(c *wire.Coder) {
	c.U32(&x.To)
	wire.List(c, &x.Arrivals, func(c *wire.Coder, r *Residence) { r.Wire(c) })
}

// news returns the arrivals of drives that this group does not know to have left.
func (x *NoteDepartures) news(v kv.View) (map[meta.DriveID]Residence, error) {
	news := map[meta.DriveID]Residence{}
	for _, r := range x.Arrivals {
		if own, err := ResidenceOf(v, r.Drive); err != nil {
			return nil, err
		} else if own.Group == 0 && own.Move < r.Move {
			news[r.Drive] = r
		}
	}
	return news, nil
}

// Outdated returns the start of a move, without a copy, for a family of which To has a later state; or nil.
func (x *NoteDepartures) Outdated(v kv.View) (*BeginMove, error) {
	news, newsErr := x.news(v)
	drives, err := GroupDrives(v)
	if err := cmp.Or(newsErr, err); err != nil || len(news) == 0 {
		return nil, err
	}
	for _, d := range drives {
		root := d.ID
		l, err := layers.Find(v, d.Layer)
		if l != nil {
			l, err = layers.Get(v, l.Root)
		}
		if err != nil {
			return nil, err
		} else if l != nil {
			root = l.Drive
		}
		if r, ok := news[root]; ok && !d.Dropped && !d.ID.IsSnapshot() {
			return &BeginMove{ID: r.Move, Drive: d.ID, To: x.To}, nil
		}
	}
	return nil, nil
}

func (x *NoteDepartures) apply(_ *Machine, tx kv.Tx, _ tree.Stamp) (meta.Result, error) {
	news, err := x.news(tx)
	for _, r := range news { // the order does not matter
		r.Group = x.To
		store(tx, keyResidence(r.Drive), &r)
	}
	return nil, err
}

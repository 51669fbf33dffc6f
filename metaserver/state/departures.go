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

// A group that has gone back to an older state may have forgotten that drives have left it. It would
// serve outdated copies of those drives, and delete blocks that their new groups use. So it asks the
// other groups which drives they have got from it.
//
// For example, drive 7 moves from group 1 to group 2 on Tuesday, and group 1 is later started from
// Monday's data. Group 2 lists drive 7 among its Arrivals from group 1. Group 1 finds that it still has
// the drive (Outdated), and gives it up by a move that copies nothing. If the drive was created after
// Monday, group 1 has no copy, and only records where the drive is (NoteDepartures).

// Arrivals returns a page of the drives that are in this group now, and were in the group from at some time.
// The page starts with the first id above after.
func Arrivals(v kv.View, from uint32, after meta.DriveID) (list []Residence, err error) {
	err = scanRange(v, keyResidence(after+1), kv.PrefixEnd(prefix(spaceResidence)), func(r *Residence) bool {
		if r.Group == 0 && slices.Contains(r.Earlier, from) {
			list = append(list, *r)
		}
		return len(list) < batchRecords
	})
	return list, err
}

// NoteDepartures records that the drives in Arrivals are in the group To, unless this group knows that
// already or knows of a later move. If this group still has such a drive, it must give up that copy first:
// see Outdated.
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

// Outdated looks for a family that this group still has, although the group To has a later state of it. It
// returns the entry that begins to give up this copy, or nil if there is no such family.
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

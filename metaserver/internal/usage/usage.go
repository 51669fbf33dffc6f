// Package usage tells which drives, snapshots and forks keep the stored data of a group.
// It only reads the state.
package usage

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/history"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// History stands for a drive's history in Family.Snapshots. No snapshot can have this name.
const History = "/history"

// Family is the space of a drive and its relatives, in bytes per copy.
type Family struct {
	Drives    map[meta.DriveID]meta.SpaceUse
	Snapshots map[meta.Version]uint64 // what deleting each frees
	S3        map[string]uint64       // by bucket
	// Partial: only what one fork and its descendants have written and share with nobody else is counted.
	Partial bool

	histories map[meta.DriveID]*HistorySpace
}

// smallFamily is the most layers of a family that Of reads for the sake of one fork.
const smallFamily = 64

// Of measures the family of a layer, by reading all its extents. It returns nil for a plain drive.
// For a fork in a large family it reads only that fork and its descendants, and the result is Partial.
func Of(v kv.View, id meta.LayerID) (*Family, error) {
	own, err := layers.Find(v, id)
	if own == nil || err != nil {
		return nil, err
	}
	members, err := layers.Subtree(v, own.Root, smallFamily)
	if members == nil && err == nil {
		members, err = layers.Subtree(v, id, math.MaxInt)
	}
	if err != nil {
		return nil, err
	}
	return measure(v, members)
}

// OfAll measures all drives of a group that are not plain, and returns the family of each.
func OfAll(v kv.View) (map[meta.DriveID]*Family, error) {
	all, err := layers.All(v)
	if err != nil {
		return nil, err
	}
	families := map[meta.LayerID][]layers.Layer{}
	for _, l := range all {
		families[l.Root] = append(families[l.Root], l)
	}
	drives := map[meta.DriveID]*Family{}
	for _, members := range families { // the order does not matter
		f, err := measure(v, members)
		if err != nil {
			return nil, err
		}
		for id := range f.Drives {
			drives[id] = f
		}
	}
	return drives, nil
}

// holder is who keeps some data: nobody if zero, a snapshot, a drive in any of its versions, or several drives.
type holder meta.Version

var several = holder{Drive: ^meta.DriveID(0)}

func (h holder) and(other holder) holder {
	switch {
	case h == holder{} || h == other:
		return other
	case other == holder{}:
		return h
	case h.Drive == other.Drive:
		return holder{Drive: h.Drive}
	}
	return several
}

// piece is a block, or an inline extent.
type piece struct {
	holder  holder
	current bool         // the head of a living drive has it
	keptBy  meta.DriveID // otherwise, for whom it counts as kept
	bytes   uint64       // of its extents
}

// measure takes the layers of one family, or of one fork with its descendants, oldest first.
func measure(v kv.View, family []layers.Layer) (*Family, error) {
	byLayer, err := readHolders(v, family)
	if err != nil {
		return nil, err
	}
	f := &Family{Drives: map[meta.DriveID]meta.SpaceUse{}, Snapshots: map[meta.Version]uint64{}, S3: map[string]uint64{}, histories: map[meta.DriveID]*HistorySpace{}}
	f.Partial = family[0].Depth > 0
	var oldest meta.DriveID
	for _, l := range slices.Backward(family) {
		if byLayer[l.ID].living {
			f.Drives[l.Drive], oldest = meta.SpaceUse{}, l.Drive
		}
	}
	blocks := map[chunk.BlockID]piece{}
	for _, l := range family {
		t, keptBy := byLayer[l.ID], oldest
		if t.living {
			keptBy = l.Drive
		}
		err := tree.Space{Layer: l.ID}.EachStoredExtent(v, func(id chunk.BlockID, bytes uint64, span layers.Span) {
			p := blocks[id]
			p = piece{p.holder.and(t.holderOf(span)), p.current || t.living && span.Until == layers.Head, keptBy, p.bytes + bytes}
			if id == (chunk.BlockID{}) {
				f.add(p, bytes)
				f.addToHistory(p.holder, bytes, nil)
			} else {
				blocks[id] = p
			}
		})
		if err != nil {
			return nil, err
		}
	}
	for id, p := range blocks { // the order does not matter
		rec, _, err := tree.Block(v, id)
		if err != nil {
			return nil, err
		}
		if f.Partial && p.bytes != rec.Live { // another relative has extents in it
			continue
		}
		f.add(p, uint64(rec.Len))
		f.addToHistory(p.holder, uint64(rec.Len), &rec)
		if rec.Cold != nil && rec.Cold.InS3() {
			f.S3[rec.Cold.Bucket] += uint64(rec.Len)
		}
	}
	return f, nil
}

func (f *Family) add(p piece, bytes uint64) {
	if use, ok := f.Drives[p.keptBy]; ok && !p.current {
		use.Kept += bytes
		f.Drives[p.keptBy] = use
	}
	if use, ok := f.Drives[p.holder.Drive]; ok {
		use.Frees += bytes
		f.Drives[p.holder.Drive] = use
	}
	if p.holder.Snapshot != "" {
		f.Snapshots[meta.Version(p.holder)] += bytes
	}
}

// layerHolders has the holders of a layer's pins and head.
type layerHolders struct {
	living  bool
	holders map[layers.Pin]holder
	pins    []layers.Pin // the keys of holders, ascending
	spans   map[layers.Span]holder
}

// readHolders goes from the forks to their bases, because whoever holds a layer holds its base pin.
func readHolders(v kv.View, family []layers.Layer) (map[meta.LayerID]*layerHolders, error) {
	byLayer := map[meta.LayerID]*layerHolders{}
	for _, l := range family {
		byLayer[l.ID] = &layerHolders{holders: map[layers.Pin]holder{}, spans: map[layers.Span]holder{}}
	}
	for _, l := range slices.Backward(family) {
		if l.Drive.IsSnapshot() { // it goes with its snapshot
			continue
		}
		t := byLayer[l.ID]
		if err := t.addOwn(v, &l); err != nil {
			return nil, err
		}
		t.pins = slices.Sorted(maps.Keys(t.holders))
		if base := byLayer[l.Base.Layer]; base != nil {
			base.add(l.Base.Pin, t.holderOf(layers.Span{Until: layers.Head}))
			for _, pin := range l.Updated {
				base.add(pin, holder{Drive: l.Drive})
			}
		}
	}
	return byLayer, nil
}

// addOwn adds the layer's drive and its snapshots, unless it was deleted.
func (t *layerHolders) addOwn(v kv.View, l *layers.Layer) error {
	if l.Retired {
		return nil
	}
	d, err := state.LoadDrive(v, l.Drive)
	if err != nil || d.Dropped {
		return err
	}
	t.living = true
	for _, pin := range append([]layers.Pin{layers.Head}, l.Merged...) {
		t.add(pin, holder{Drive: d.ID})
	}
	snapshots, err := state.Snapshots(v, d.ID)
	for _, s := range snapshots {
		t.add(s.At.Pin, holder{d.ID, s.Name})
	}
	kept, findErr := history.Find(v, d.ID)
	if kept == nil || err != nil {
		return cmp.Or(err, findErr)
	}
	pins, err := kept.Pins(v)
	for _, p := range pins {
		t.add(p.Pin, holder{d.ID, History})
	}
	return err
}

func (t *layerHolders) add(pin layers.Pin, h holder) { t.holders[pin] = t.holders[pin].and(h) }

func (t *layerHolders) holderOf(span layers.Span) holder {
	h, known := t.spans[span]
	if !known {
		first, _ := slices.BinarySearch(t.pins, span.After+1)
		for i := first; i < len(t.pins) && t.pins[i] <= span.Until; i++ {
			h = h.and(t.holders[t.pins[i]])
		}
		t.spans[span] = h
	}
	return h
}

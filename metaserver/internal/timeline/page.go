package timeline

import (
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// pageRecords is how many records share a key.
const pageRecords = 16

// record is a change at one path. A rename has a record for each.
type record struct {
	meta.TimelineEntry
	Ino        meta.Ino
	Interval   uint64
	Continues  uint64 // the position of the writes that it has superseded, or 0
	Departure  bool   // it is the record of a rename's OldPath
	Superseded bool   // a later interval continues these writes
	Truncated  bool   // the path is only a directory above the real one

	position uint64 // in the log, from 1
}

// Wire codes the fields in order.
func (r *record) Wire(c *wire.Coder) {
	c.I64(&r.Time)
	c.I64(&r.First)
	for _, s := range []*string{&r.Author, &r.Via, (*string)(&r.Op), (*string)(&r.Path), (*string)(&r.OldPath)} {
		c.String(s)
	}
	wire.Uint(c, &r.Ino)
	c.U64(&r.Interval)
	c.U64(&r.Continues)
	for _, b := range []*bool{&r.Dir, &r.Departure, &r.Superseded, &r.Truncated} {
		c.Bool(b)
	}
	c.U64(&r.position)
}

// path is where the record is filed. That of the root is "".
func (r *record) path() string {
	if r.Departure {
		return string(r.OldPath)
	}
	return string(r.Path)
}

// page has the records whose position, divided by pageRecords, is its number. It lacks those that have been freed.
type page struct {
	records []record

	number uint64
	stored []byte // nil if it is not in the store
	dirty  bool
}

// Wire codes the records.
func (p *page) Wire(c *wire.Coder) {
	wire.List(c, &p.records, func(c *wire.Coder, r *record) { r.Wire(c) })
}

// at returns the record at a position, or nil.
func (p *page) at(position uint64) *record {
	i := slices.IndexFunc(p.records, func(r record) bool { return r.position == position })
	if i < 0 {
		return nil
	}
	return &p.records[i]
}

// loadPage returns an empty page if there is none.
func (t *Timeline) loadPage(v kv.View, number uint64) (*page, error) {
	p := &page{number: number}
	val, ok, err := v.Get(t.numberedKey(kindPage, number))
	if !ok || err != nil {
		return p, err
	}
	p.stored = val
	return p, wire.Unmarshal(val, recordVersion, p)
}

func (t *Timeline) savePage(tx kv.Tx, p *page) {
	var val []byte
	if len(p.records) > 0 {
		val = wire.Marshal(nil, recordVersion, p)
	}
	t.replace(tx, t.numberedKey(kindPage, p.number), p.stored, val)
	p.stored, p.dirty = val, false
}

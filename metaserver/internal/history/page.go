package history

import (
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/internal/wire"
	"agentdrive/metaserver/meta"
)

// pageRecords is how many records share a key.
const pageRecords = 16

// record is a change at one path. A rename has two records: the departure from its old path, and then the arrival.
type record struct {
	meta.TimelineEntry
	Ino        meta.Ino
	Interval   uint64
	Continues  uint64 // the position of the earlier write that this record supersedes, or of the temporary file of a save; or 0
	Departure  bool   // this is the record of a rename at its OldPath
	Superseded bool   // a later record continues this write, or saves this temporary file
	Truncated  bool   // the real path was too long, and this is a directory above it

	position uint64 // in the log, from 1
}

// wireAfter codes a record as its differences from the record before. Each operation stores its page
// again, so the size of a page matters, and neighbouring records mostly share author, time and directory.
func (r *record) wireAfter(c *wire.Coder, before *record) {
	wireDifference(c, &r.Time, before.Time)
	wireDifference(c, &r.First, r.Time)
	wireSuffix(c, &r.Author, before.Author)
	wireSuffix(c, &r.Via, before.Via)
	wireSuffix(c, &r.Op, before.Op)
	wireSuffix(c, &r.Path, before.Path)
	wireSuffix(c, &r.OldPath, r.Path)
	wireDifference(c, &r.Ino, before.Ino)
	wireDifference(c, &r.Interval, before.Interval)
	wireDifference(c, &r.position, before.position)
	c.U64(&r.Continues)
	for _, b := range []*bool{&r.Dir, &r.Departure, &r.Superseded, &r.Truncated} {
		c.Bool(b)
	}
}

func wireDifference[T ~int64 | ~uint64](c *wire.Coder, p *T, base T) {
	difference := int64(*p - base)
	c.I64(&difference)
	if c.Decoding() {
		*p = base + T(difference)
	}
}

// wireSuffix codes how many bytes a text shares with the start of base, and then the rest.
// For example, "/src/b.go" after "/src/a.go" is 5 and "b.go".
func wireSuffix[T ~string](c *wire.Coder, p *T, base T) {
	shared := sharedBytes(*p, base)
	rest := string((*p)[shared:])
	c.U64(&shared)
	c.String(&rest)
	if !c.Decoding() {
		return
	}
	*p = base[:min(shared, uint64(len(base)))] + T(rest)
	if sharedBytes(*p, base) != shared {
		c.Fail("a text does not share %d bytes with the one before", shared)
	}
}

func sharedBytes[T ~string](a, b T) uint64 {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return uint64(n)
}

// path returns the path under which queries find the record. The path of the root is "".
func (r *record) path() string {
	if r.Departure {
		return string(r.OldPath)
	}
	return string(r.Path)
}

// id returns the ID of the record's entry. Both records of a rename have that of the arrival.
func (r *record) id() meta.EntryID {
	if r.Departure {
		return meta.EntryID(r.position + 1)
	}
	return meta.EntryID(r.position)
}

// isSave reports whether the record is a rename that has replaced a file with a new, temporary file.
func (r *record) isSave() bool { return r.Op == meta.Renamed && r.Continues != 0 }

// isTemporary reports whether the record is the creation of the temporary file of a save.
func (r *record) isTemporary() bool { return r.Op == meta.Created && r.Superseded }

// isBy reports whether a name selects the record: that of its author, its actor or its merge.
func (r *record) isBy(name string) bool {
	return r.Via == name || slices.Contains(namesOf(nil, r.Author), name)
}

// page has the records whose position, divided by pageRecords, is its number. It lacks the records that have been freed.
type page struct {
	records []record

	number uint64
	stored []byte // the value in the store, or nil
	dirty  bool
}

// Wire codes the records.
func (p *page) Wire(c *wire.Coder) {
	before := new(record)
	wire.List(c, &p.records, func(c *wire.Coder, r *record) {
		r.wireAfter(c, before)
		before = r
	})
}

func (p *page) pathBytes() (n int) {
	for i := range p.records {
		n += len(p.records[i].Path) + len(p.records[i].OldPath)
	}
	return n
}

// at returns the record at a position, or nil.
func (p *page) at(position uint64) *record {
	i := slices.IndexFunc(p.records, func(r record) bool { return r.position == position })
	if i < 0 {
		return nil
	}
	return &p.records[i]
}

// loadPage returns an empty page if the store has none with that number.
func (t *Timeline) loadPage(v kv.View, number uint64) (*page, error) {
	p := &page{number: number}
	val, ok, err := v.Get(t.numberedKey(kindPage, number))
	if !ok || err != nil {
		return p, err
	}
	p.stored = val
	return p, wire.Unmarshal(val, recordVersion, p)
}

// savePage stores a page, or deletes it if it has no records.
func (t *Timeline) savePage(tx kv.Tx, p *page) {
	var val []byte
	if len(p.records) > 0 {
		val = wire.Marshal(nil, recordVersion, p)
	}
	t.replace(tx, t.numberedKey(kindPage, p.number), p.stored, val)
	p.stored, p.dirty = val, false
}

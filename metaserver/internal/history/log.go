package history

import (
	"encoding/binary"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// After flush, a log keeps the newest keptPages pages in memory, because the newest interval and the
// incomplete segment are read again and again. It drops a page whose paths exceed maxKeptPageBytes.
const (
	keptPages        = segmentPages + 1
	maxKeptPageBytes = 4 << 10
)

// log appends records, and finds recent records by path. It changes pages in memory, and flush stores them.
type log struct {
	*Timeline
	tx        kv.Tx
	pages     map[uint64]*page
	used      []*page           // loaded or changed since flush
	positions map[uint64]uint64 // the last record of each path in the newest interval, by the path's hash; nil until needed
	modified  bool              // the head record must be saved
}

func (l *log) page(number uint64) (*page, error) {
	if p := l.pages[number]; p != nil {
		return p, nil
	}
	p, err := l.loadPage(l.tx, number)
	if err == nil {
		l.pages[number], l.used = p, append(l.used, p)
	}
	return p, err
}

// at returns the record at a position, or nil if it has been freed. The pointer is valid until the next append.
func (l *log) at(position uint64) (*record, error) {
	p, err := l.page(position / pageRecords)
	return p.at(position), err
}

// touch marks the page of a changed record for flush. The page must be in memory, as it is after at.
func (l *log) touch(r *record) {
	if p := l.pages[r.position/pageRecords]; !p.dirty {
		p.dirty, l.used, l.modified = true, append(l.used, p), true
	}
}

// flush stores the changed pages and the head record, and drops old pages from memory.
func (l *log) flush() {
	for _, p := range l.used {
		if p.dirty {
			l.savePage(l.tx, p)
		}
		if p.number+keptPages <= l.Next/pageRecords || p.pathBytes() > maxKeptPageBytes {
			delete(l.pages, p.number)
		}
		delete(l.pages, p.number-keptPages)
	}
	if l.modified {
		l.save(l.tx)
	}
	l.used, l.modified = nil, false
}

// readPositions fills positions from the records of the newest interval, unless that is done already.
func (l *log) readPositions() error {
	if l.positions != nil {
		return nil
	}
	l.positions = map[uint64]uint64{}
	for position := l.Next - uint64(l.Records); position < l.Next; position++ {
		r, err := l.at(position)
		if err != nil {
			return err
		} else if r != nil {
			l.positions[hashOf("", r.path())] = position
		}
	}
	return nil
}

// lastInInterval returns the last record of a path in the newest interval, or nil.
// It may return the record of another path with the same hash, which at worst starts an interval early.
func (l *log) lastInInterval(path string) (*record, error) {
	err := l.readPositions()
	position, found := l.positions[hashOf("", path)]
	if !found || err != nil {
		return nil, err
	}
	return l.at(position)
}

func (t *Timeline) writeKey(path string) []byte { return t.numberedKey(kindWrite, hashOf("", path)) }

// lastWritePosition returns the position of a path's last record if that record is a write, and otherwise 0.
func (t *Timeline) lastWritePosition(v kv.View, path string) (uint64, error) {
	val, _, err := v.Get(t.writeKey(path))
	position, _ := binary.Uvarint(val)
	return position, err
}

func (l *log) lastWrite(path string) (*record, error) {
	position, err := l.lastWritePosition(l.tx, path)
	if position == 0 || err != nil {
		return nil, err
	}
	return l.at(position)
}

// noteWrite updates what lastWrite returns, given the newest record of a path and its position.
func (l *log) noteWrite(r *record, position uint64) {
	if r.Op == meta.Written && r.Via == "" {
		l.tx.Set(l.writeKey(r.path()), binary.AppendUvarint(nil, position))
	} else if r.Op != meta.Created { // a creation follows a removal, which has deleted the key if that matters
		l.tx.Delete(l.writeKey(r.path()))
	}
}

func (l *log) append(r record) error {
	p, err := l.page(l.Next / pageRecords)
	if err == nil {
		err = l.readPositions()
	}
	if err != nil {
		return err
	}
	r.position, r.Interval = l.Next, l.Last
	p.records = append(slices.Grow(p.records, pageRecords-len(p.records)), r)
	l.touch(&r)
	l.positions[hashOf("", r.path())] = r.position
	l.Next, l.Records, l.Entries = l.Next+1, l.Records+1, l.Entries+1
	if l.Next%segmentRecords == 0 {
		return l.endSegment()
	}
	return nil
}

// endSegment adds the segment that the last record has completed to the index.
func (l *log) endSegment() error {
	children := make([][]uint64, segmentPages)
	for age := range children {
		p, err := l.page(l.Next/pageRecords - 1 - uint64(age))
		if err != nil {
			return err
		}
		children[age] = p.hashes()
	}
	return l.indexSegment(l.tx, l.Next/segmentRecords-1, children)
}

// hide marks a record as superseded. If its segment is indexed, hide also removes the hashes that
// no other record of the page needs. The record is then reached only through the record that continues it.
func (l *log) hide(r *record) error {
	p := l.pages[r.position/pageRecords]
	var before []uint64
	if r.position/segmentRecords < l.Next/segmentRecords {
		before = p.hashes()
	}
	r.Superseded = true
	l.touch(r)
	if before == nil {
		return nil
	}
	after := p.hashes()
	for _, hash := range before {
		if _, kept := slices.BinarySearch(after, hash); kept {
			continue
		}
		if err := l.unindex(l.tx, hash, p.number); err != nil {
			return err
		}
	}
	return nil
}

package timeline

import (
	"encoding/binary"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// After flush, a log keeps the pages that the newest interval and segment can have, unless their paths are very long.
const (
	keptPages        = segmentPages + 1
	maxKeptPageBytes = 4 << 10
)

// log appends records and finds recent ones. It writes the pages that it has changed in flush.
type log struct {
	*Timeline
	tx        kv.Tx
	pages     map[uint64]*page
	used      []*page           // loaded or changed since flush
	positions map[uint64]uint64 // of the newest interval's last record for each hash of a path; nil until it is needed
	modified  bool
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

// at returns the record at a position, or nil if it has been freed. It is valid until the next append.
func (l *log) at(position uint64) (*record, error) {
	p, err := l.page(position / pageRecords)
	return p.at(position), err
}

// touch says that a record from at has changed.
func (l *log) touch(r *record) {
	if p := l.pages[r.position/pageRecords]; !p.dirty {
		p.dirty, l.used, l.modified = true, append(l.used, p), true
	}
}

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

// lastInInterval returns the last record in the newest interval of a path, or of another with its hash. It may be nil.
func (l *log) lastInInterval(path string) (*record, error) {
	err := l.readPositions()
	position, found := l.positions[hashOf("", path)]
	if !found || err != nil {
		return nil, err
	}
	return l.at(position)
}

func (t *Timeline) writeKey(path string) []byte { return t.numberedKey(kindWrite, hashOf("", path)) }

// lastWritePosition returns 0 unless the last record of a path is of a write.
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

// noteWrite updates what lastWrite returns, with the newest record of a path.
func (l *log) noteWrite(r *record) {
	if r.Op == meta.Written && r.Via == "" {
		l.tx.Set(l.writeKey(r.path()), binary.AppendUvarint(nil, r.position))
	} else if r.Op != meta.Created { // what is created has not been written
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
	l.noteWrite(&r)
	l.positions[hashOf("", r.path())] = r.position
	l.Next, l.Records, l.Entries = l.Next+1, l.Records+1, l.Entries+1
	if l.Next%segmentRecords == 0 {
		return l.endSegment()
	}
	return nil
}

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

// hide marks a record from at as superseded, so that only the one that continues it leads to it.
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

package twins

import (
	"container/list"
	"sync"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/rangeset"
	"agentdrive/metaserver/meta"
)

// Record has the twins of consecutive pages, as one request has left them.
type Record struct {
	Ino    meta.Ino
	Off    uint64 // a multiple of PageSize
	Hashes []uint64
	Pieces []core.Piece // immutable, and may end early; nil if only the hashes are known

	seq   uint64
	live  int // pages whose newest twin is here
	elem  *list.Element
	saved shmstore.Ref
}

// Span returns the bytes of the record's pages.
func (r *Record) Span() rangeset.Range {
	return rangeset.Range{Off: r.Off, End: r.Off + uint64(len(r.Hashes)*PageSize)}
}

// cost estimates the memory of a record and its place in the index.
func (r *Record) cost() int {
	cost := 256 + 16*len(r.Hashes) + 128*len(r.Pieces)
	for _, p := range r.Pieces {
		cost += len(p.Data)
	}
	return cost
}

// windowPages is how many pages share one entry of a file's index.
const windowPages = 16

// index leads from each page of a file to its record.
type index map[uint64]*[windowPages]*Record

func (x index) get(page uint64) *Record {
	if window := x[page/windowPages]; window != nil {
		return window[page%windowPages]
	}
	return nil
}

// Table holds the twins of a mount. The kernel does not report that it has dropped a page, so a twin
// may outlive its page. That is harmless, because the page gets a new twin when it returns.
// The zero Table is empty, and safe for concurrent use.
type Table struct {
	mu      sync.Mutex // guards the fields; taken before the store's lock
	files   map[meta.Ino]index
	records list.List // *Record, oldest first
	lastSeq uint64
	cost    int

	store *shmstore.Store // see SaveTo
	kind  shmstore.Kind
}

// Add replaces the twins of the record's pages, and returns the memory of all twins.
func (t *Table) Add(r *Record) (cost int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastSeq++
	r.seq = t.lastSeq
	t.saveLocked(r)
	t.insertLocked(r)
	return t.cost
}

func (t *Table) insertLocked(r *Record) {
	if t.files == nil {
		t.files = map[meta.Ino]index{}
	}
	if t.files[r.Ino] == nil {
		t.files[r.Ino] = index{}
	}
	r.live, r.elem = len(r.Hashes), t.records.PushBack(r)
	t.cost += r.cost()
	for i := range r.Hashes {
		t.setLocked(t.files[r.Ino], r.Off/uint64(PageSize)+uint64(i), r)
	}
}

// setLocked gives a page a record, or none, and frees the previous record if no other page needs it.
func (t *Table) setLocked(x index, page uint64, r *Record) {
	window := x[page/windowPages]
	if window == nil {
		window = new([windowPages]*Record)
		x[page/windowPages] = window
	}
	old := window[page%windowPages]
	window[page%windowPages] = r
	if r == nil && *window == [windowPages]*Record{} {
		delete(x, page/windowPages)
	}
	if old == nil {
		return
	}
	if old.live--; old.live == 0 {
		t.records.Remove(old.elem)
		t.cost -= old.cost()
		t.store.Replace(&old.saved, t.kind, nil)
	}
}

func pagesOf(s rangeset.Range) (first, end uint64) {
	return s.Off / uint64(PageSize), (s.End + uint64(PageSize) - 1) / uint64(PageSize)
}

// Get returns the twin of each page that overlaps s, or nil for a page that has none.
func (t *Table) Get(ino meta.Ino, s rangeset.Range) (twins []*Twin) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for page, end := pagesOf(s); page < end; page++ {
		var twin *Twin
		if r := t.files[ino].get(page); r != nil {
			i := int(page - r.Off/uint64(PageSize))
			twin = &Twin{Hash: r.Hashes[i]}
			if r.Pieces != nil {
				twin.Pieces = pageOf(r.Pieces, i)
			}
		}
		twins = append(twins, twin)
	}
	return twins
}

// Newest returns the number of the newest record of the pages that overlap s, or 0 if they have no twin.
func (t *Table) Newest(ino meta.Ino, s rangeset.Range) (seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.files[ino]
	for page, end := pagesOf(s); x != nil && page < end; page++ {
		if r := x.get(page); r != nil {
			seq = max(seq, r.seq)
		}
	}
	return seq
}

// Forget removes the twins of pages that the kernel has dropped, unless they are newer than record number seq.
func (t *Table) Forget(ino meta.Ino, s rangeset.Range, seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.files[ino]
	for page, end := pagesOf(s); page < end; page++ {
		if r := x.get(page); r != nil && r.seq <= seq {
			t.setLocked(x, page, nil)
		}
	}
}

// Remove forgets what is left of a record.
func (t *Table) Remove(r *Record) { t.Forget(r.Ino, r.Span(), r.seq) }

// RemoveFile forgets the twins of a file unless inUse, which is called under the table's lock, says otherwise.
func (t *Table) RemoveFile(ino meta.Ino, inUse func() bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.files[ino]
	if x == nil || inUse() {
		return
	}
	for number, window := range x {
		for i, r := range window {
			if r != nil {
				t.setLocked(x, number*windowPages+uint64(i), nil)
			}
		}
	}
	delete(t.files, ino)
}

// Oldest returns the records without which the memory of the others is within a limit.
func (t *Table) Oldest(limit int) (records []*Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for e, cost := t.records.Front(), t.cost; e != nil && cost > limit; e = e.Next() {
		r := e.Value.(*Record)
		records, cost = append(records, r), cost-r.cost()
	}
	return records
}

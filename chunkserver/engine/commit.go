package engine

import (
	"fmt"
	"slices"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/internal/pace"
)

// batchBytes bounds one batch; what is queued beyond it goes into the next.
const batchBytes = 16 << 20

// batch is what one sync makes durable.
type batch struct {
	s       *Store
	seg     *segment
	start   int64
	end     int64
	out     writer
	entries []entry
	waiters []*request
	puts    map[chunk.BlockID]*request // by this batch, not deleted again
	dels    map[chunk.BlockID]bool     // by this batch, not put again
}

// committer appends the queued requests. They pile up during a sync, and share the next.
func (s *Store) committer() {
	for open := true; open; {
		_, open = <-s.queue.wake
		s.commitMu.Lock()
		s.commitAll(s.queue.takeAll())
		s.commitMu.Unlock()
	}
}

// commitIfIdle commits a request on the caller's goroutine, if no other is waiting or in
// progress. That spares a lone writer two wake-ups.
func (s *Store) commitIfIdle(r *request) bool {
	if !s.commitMu.TryLock() {
		return false
	}
	defer s.commitMu.Unlock()
	if !s.queue.isIdle() {
		return false
	}
	s.commitAll([]*request{r})
	return true
}

func (s *Store) commitAll(reqs []*request) {
	for len(reqs) > 0 {
		reqs = s.commit(reqs)
	}
}

// commit makes one batch of the first requests and returns the others.
func (s *Store) commit(reqs []*request) []*request {
	began := time.Now()
	b := &batch{s: s, puts: map[chunk.BlockID]*request{}, dels: map[chunk.BlockID]bool{}}
	for len(reqs) > 0 && b.end-b.start < batchBytes {
		r := reqs[0]
		if r.state.Load() == stateQueued && !r.take() || r.state.Load() == stateWithdrawn {
			reqs = reqs[1:]
			continue
		}
		full, err := b.add(r)
		if full {
			break
		}
		reqs = reqs[1:]
		if err != nil {
			r.done <- err
		}
	}
	hasPut := slices.ContainsFunc(b.waiters, func(r *request) bool { return r.kind == reqPut })
	b.finish()
	if hasPut {
		pace.Background.NoteCommit(time.Since(began))
	}
	return reqs
}

// add plans and writes one request. full means that it needs a new batch. An
// error, or nil with nothing to wait for, is answered by the caller or here.
func (b *batch) add(r *request) (full bool, err error) {
	if err := b.s.failure(); err != nil {
		return false, err
	}
	switch r.kind {
	case reqPut, reqMove:
		return b.addBlock(r)
	default:
		return b.addTombstone(r)
	}
}

func (b *batch) addBlock(r *request) (full bool, err error) {
	block := r.stored()
	id := block.id
	if first := b.puts[id]; first != nil { // nobody moves what is being put
		if r.kind == reqMove || sameBlock(first.stored().record, block.record) {
			b.waiters = append(b.waiters, r)
			return false, nil
		}
		return false, errExist(id)
	}
	it, stored := b.s.find(id)
	stored = stored && !b.dels[id]
	if r.kind == reqMove && (!stored || it.at != r.from) {
		r.done <- nil // deleted or replaced meanwhile
		return false, nil
	}
	if r.kind == reqPut && stored && !(r.replace && it.at == r.from) {
		return false, b.duplicate(r, it)
	}
	if full, err := b.reserve(block.size(), 1, claimOf(r)); full || err != nil {
		return full, err
	}
	block.offset = b.end
	e := block.entry()
	b.write(block.record, block.data)
	pageSums{&b.s.sums, b.seg, item{at: location{off: e.off}, length: e.length, sectors: e.sectors}}.store(0, block.pages)
	b.entries = append(b.entries, e)
	b.puts[id] = r
	delete(b.dels, id)
	b.waiters = append(b.waiters, r)
	return false, nil
}

// duplicate answers a put of a block that another put stored since the caller
// looked.
func (b *batch) duplicate(r *request, it item) error {
	same, err := b.s.compare(it, &r.block)
	switch {
	case err != nil:
		return err
	case !same:
		return errExist(r.block.ID)
	}
	r.done <- nil
	return nil
}

func (b *batch) addTombstone(r *request) (full bool, err error) {
	ids := make([]chunk.BlockID, 0, len(r.ids))
	seen := make(map[chunk.BlockID]bool, len(r.ids))
	wait := false
	for _, id := range r.ids {
		_, stored := b.s.find(id)
		stored = b.puts[id] != nil || stored && !b.dels[id]
		// A tombstone is written again only while no newer put follows it.
		if stored == (r.kind == reqDelete) && !seen[id] {
			seen[id] = true
			ids = append(ids, id)
		}
		wait = wait || b.dels[id]
	}
	if len(ids) == 0 {
		if wait {
			b.waiters = append(b.waiters, r)
		} else {
			r.done <- nil
		}
		return false, nil
	}
	data := tombstoneData(ids)
	if full, err := b.reserve(recordSize(uint32(len(data))), len(ids), forUpkeep); full || err != nil {
		return full, err
	}
	off := uint32(b.end / sector)
	b.write(record{kind: kindTombstone, length: uint32(len(data)), sums: chunk.Sums(data)}, data)
	for _, id := range ids {
		b.entries = append(b.entries, entry{kind: kindTombstone, id: id, off: off})
		delete(b.puts, id)
		b.dels[id] = true
	}
	b.waiters = append(b.waiters, r)
	return false, nil
}

func sameBlock(a, b record) bool {
	return a.length == b.length && slices.Equal(a.sums, b.sums)
}

// reserve makes sure that the batch has a segment with enough free space, taking a new
// one for an empty batch.
func (b *batch) reserve(size int64, entries int, c claim) (full bool, err error) {
	s := b.s
	if b.seg == nil {
		if s.active != nil {
			if err := s.allows(c, alignUp(s.active.end, page)+size); err != nil {
				return false, err
			}
		}
		if s.active == nil || !s.active.fits(alignUp(s.active.end, page), size, len(s.active.entries)+entries) {
			if err := s.roll(c); err != nil {
				return false, err
			}
		}
		b.seg = s.active
		b.start = alignUp(b.seg.end, page)
		b.end = b.start
		b.out = writer{align: s.align.get()}
	} else if err := s.allows(c, b.end+size); err != nil {
		return false, err
	}
	fits := b.seg.fits(b.end, size, len(b.seg.entries)+len(b.entries)+entries)
	if !fits && b.end == dataStart {
		return false, errs.E("segment.append", errs.Invalid, fmt.Sprintf("record of %d bytes does not fit into a segment of %d", size, b.seg.size), nil)
	}
	return !fits, nil
}

// write places a record at the end of the batch.
func (b *batch) write(rec record, data []byte) {
	rec.nonce, rec.offset, rec.batch = b.seg.nonce, b.end, b.start
	b.out.add(rec.encode())
	b.out.add(data)
	b.out.pad(sector)
	b.end += rec.size()
}

// finish syncs the batch, shows it to readers and answers its requests.
func (b *batch) finish() {
	var err error
	if len(b.entries) > 0 {
		err = b.out.writeTo(b.seg.file, b.start, &b.s.align)
		if err == nil {
			err = b.seg.zeroAhead(b.start, b.start+b.out.size)
		}
		if err == nil {
			err = b.seg.file.Sync()
		}
		if err != nil {
			err = b.s.fail(err)
		} else {
			b.publish()
		}
	}
	for _, r := range b.waiters {
		r.done <- err
	}
}

func (b *batch) publish() {
	s := b.s
	b.seg.entries = append(b.seg.entries, b.entries...)
	b.seg.end = b.end
	s.mu.Lock()
	s.batches++
	s.logEnd = LogPosition{b.seg.seq, b.end}
	for _, e := range b.entries {
		s.apply(b.seg, e)
	}
	s.mu.Unlock()
	if len(b.dels) > 0 {
		s.wakeMaintenance()
	}
}

// roll seals the active segment and activates a free one.
func (s *Store) roll(c claim) error {
	next, err := s.takeFree(c)
	if err != nil {
		return err
	}
	if err := s.sealActive(); err != nil {
		s.giveFree(next)
		return err
	}
	s.nextSeq++
	if err := next.activate(s.nextSeq); err != nil {
		return s.fail(err) // its header may be half written
	}
	s.active = next
	s.mu.Lock()
	s.segs[next.num] = next
	s.mu.Unlock()
	s.wakeMaintenance()
	return nil
}

// sealActive closes the active segment, if any.
func (s *Store) sealActive() error {
	g := s.active
	if g == nil {
		return nil
	}
	if err := g.seal(); err != nil {
		return s.fail(err)
	}
	s.active = nil
	g.entries = nil // the footer has them
	s.mu.Lock()
	g.sealed = true
	s.mu.Unlock()
	return nil
}

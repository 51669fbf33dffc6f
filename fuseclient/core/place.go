package core

import (
	"slices"

	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/metaserver/meta"
)

// cut is a truncation that stands in the log: maps from before it end there.
type cut struct {
	size    uint64
	version uint64 // of the content after it
}

// placeReady gives the parts of a file that are ready their places in the log.
func (wb *writeBack) placeReady(f *file) {
	for {
		n := f.fit(true)
		if n == 0 {
			return
		}
		wb.place(f, n)
	}
}

// placeData gives all buffered data of a file its place in the log, so that
// records appended later come after it, and returns the last seq that belongs
// to the file (0: none is on its way).
func (wb *writeBack) placeData(ino meta.Ino) uint64 {
	if f, ok := wb.files.Get(ino); ok {
		wb.takeAll(f)
		wb.placeAll(f)
	}
	return wb.c.log.lastSeq(ino)
}

// placeAll places every part of a file, ready or not. A block that several
// files share gets all its records at once: were one of them late, the block
// might be freed with the data of the others before it is named again.
func (wb *writeBack) placeAll(f *file) {
	var shared []*put
	for _, p := range f.parts[f.placed:] {
		if p.put != nil && len(p.put.parts) > 1 {
			shared = append(shared, p.put)
		}
	}
	for _, b := range shared {
		for _, p := range b.parts {
			for p.rec == nil {
				wb.place(p.f, p.f.fit(false))
			}
		}
	}
	for f.placed < len(f.parts) {
		wb.place(f, f.fit(false))
	}
}

// place appends the Write of the next n parts to the log. It is sent when
// their blocks are durable.
func (wb *writeBack) place(f *file, n int) {
	parts := f.parts[f.placed : f.placed+n]
	at := wb.c.leases.nodeOf(f.ino)
	r := &record{inos: []meta.Ino{f.ino}}
	version := uint64(1) // not known: maps asked for from now on have it
	if at.attrOK {
		at.attr.DataVersion++
		version = at.attr.DataVersion
		f.newest = version
	}
	for _, p := range parts {
		p.rec, p.version, p.size, p.sized = r, version, f.logSize, at.attrOK
		f.logSize = max(f.logSize, p.end())
		if p.put == nil {
			continue
		}
		if p.put.rec == nil {
			p.put.rec = r
		}
		if unplaced := func(q *part) bool { return q.rec == nil }; !slices.ContainsFunc(p.put.parts, unplaced) {
			// Whoever waits for one of the files that share the block, waits
			// for all of its records.
			for _, q := range p.put.parts {
				if q.f != f {
					r.inos = append(r.inos, q.f.ino)
				}
			}
		}
	}
	f.placed += n
	f.stampRecord(at, r, parts)
	r.done = func(err error) { wb.placedDone(f, r, err) }
	r.ready = f.fill(r)
	wb.c.log.append(r)
	if !at.attrOK {
		f.blind = r.seq
	}
	wb.c.journalPlaced(f)
}

// stampRecord gives a Write the time that makes the servers' mtime what it is
// here: that of the newest write in it. What comes of one group in several
// Writes gets times before that: a group has at least as many writes as parts.
func (f *file) stampRecord(at *node, r *record, parts []*part) {
	last := parts[len(parts)-1]
	r.now = int64(last.newest)
	if !last.last {
		for _, p := range f.parts[f.placed:] {
			r.now--
			if p.last {
				break
			}
		}
	}
	r.now = max(r.now, f.recorded+1)
	f.recorded = r.now
	if at.attrOK {
		at.attr.Mtime, at.attr.Ctime = max(at.attr.Mtime, r.now), max(at.attr.Ctime, r.now)
	}
}

// fill makes the Write of a record from its parts, and tells whether all their
// blocks are durable.
func (f *file) fill(r *record) bool {
	w := &meta.Write{Ino: f.ino}
	ready := true
	for _, p := range f.parts[:f.placed] {
		if p.rec != r {
			continue
		}
		f.joinWriter(&w.Cred, &w.KillPriv, p.cred, p.kill)
		w.Extents = p.extents(w.Extents)
		ready = ready && p.ready
		if b := p.put; b != nil && b.rec == r && p.ready {
			w.Blocks = append(w.Blocks, b.fact)
		}
	}
	r.op = w
	return ready
}

// complete finishes the records of a file whose blocks have become durable.
func (wb *writeBack) complete(f *file) {
	for i, p := range f.parts[:f.placed] {
		if r := p.rec; !r.ready && (i == 0 || f.parts[i-1].rec != r) && f.fill(r) {
			wb.c.log.markReady(r)
		}
	}
}

// placedDone ends the life of the parts of a record that is durable. If it is
// lost, so is the session, and dropData sees to the rest.
func (wb *writeBack) placedDone(f *file, r *record, err error) {
	n := 0
	for n < f.placed && f.parts[n].rec == r {
		n++
	}
	if err != nil || n == 0 {
		return
	}
	for _, p := range f.parts[:n] {
		wb.c.reads.foldMap(p)
		if p.put != nil && p.put.rec == r {
			wb.latePublished(p.put)
		}
	}
	wb.leave(f, n)
	wb.wakeWaiters(f)
	wb.reap(f)
}

// bornLocal notes that a regular file was made in the log at seq: what the
// servers have of it is nothing, and need not be asked for.
func (wb *writeBack) bornLocal(ino meta.Ino, seq uint64) {
	wb.c.reads.maps.Fill(ino, wb.c.leases.nodeOf(ino).attr.DataVersion, extentmap.Range{End: meta.MaxSize}).Born = seq
}

// beforeTruncate is placeData for a truncation: what it will cut off anyway
// is not brought to the servers.
func (wb *writeBack) beforeTruncate(ino meta.Ino, size uint64) {
	if f, ok := wb.files.Get(ino); ok && f.lost == nil {
		if size == 0 {
			wb.discard(f)
		} else if f.dirty.end() > size {
			wb.emptied(f, f.dirty.cost(), func() { f.dirty.cut(size, f.dirty.end()) })
			if f.dirty.bytes == 0 {
				f.kill = false
			}
			wb.c.journalPlaced(f)
		}
	}
	wb.placeData(ino)
}

// truncateLocal cuts what is known of the content of a file whose truncation
// takes its place in the log. The caller has placed the data before it, set
// the node's attributes, and appends r now.
func (wb *writeBack) truncateLocal(r *record, ino meta.Ino, size uint64) {
	f, at := wb.fileOf(ino), wb.c.leases.nodeOf(ino)
	at.attr.Bytes, at.guess = min(at.attr.Bytes, size), true
	if size == 0 {
		at.guess = false
	}
	for _, p := range f.parts {
		p.view = clip(p.view, size)
	}
	wb.c.reads.clipMap(ino, size)
	x := &cut{size: size, version: at.attr.DataVersion}
	f.cuts = append(f.cuts, x)
	f.newest = x.version
	done := r.done
	r.done = func(err error) {
		f.cuts = slices.DeleteFunc(f.cuts, func(y *cut) bool { return x == y })
		if err == nil { // else no map will ever be as new
			f.fence = max(f.fence, x.version)
		}
		if done != nil {
			done(err)
		}
		wb.reap(f)
	}
}

// clip returns what spans have before size.
func clip(spans []span, size uint64) []span {
	out := make([]span, 0, len(spans))
	for _, s := range spans {
		if s.end() > size {
			s.data = s.data[:max(s.off, size)-s.off]
		}
		if len(s.data) > 0 {
			out = append(out, s)
		}
	}
	return out
}

// unlinkLocal comes before the record that takes a name of an inode away, the
// last one or not. Data of a file without names that nobody has open waits
// for the kernel to forget it.
func (wb *writeBack) unlinkLocal(ino meta.Ino, last bool) {
	f, ok := wb.files.Get(ino)
	switch {
	case !ok:
	case last && f.handles == 0:
		f.dead = true
	default:
		wb.placeData(ino)
	}
}

// nobodys reports whether nobody can read the file any more once the kernel
// has forgotten it.
func (f *file) nobodys() bool { return f.dead && f.handles == 0 }

// forgotten drops the data of a file without names that the kernel forgot.
func (wb *writeBack) forgotten(ino meta.Ino) {
	if f, ok := wb.files.Get(ino); ok && f.untold != nil {
		f.untold, wb.c.journal.failures = nil, true
		wb.reap(f)
	}
	if f, ok := wb.files.Get(ino); ok && f.nobodys() && (f.dirty.bytes > 0 || len(f.parts) > f.placed) {
		wb.discard(f)
		wb.reap(f)
	}
}

// discard drops the data of a file that has no place in the log.
func (wb *writeBack) discard(f *file) {
	if f.dirty.bytes > 0 {
		wb.emptied(f, f.dirty.cost(), func() { f.dirty.takeAll() })
		f.kill = false
	}
	if n := len(f.parts) - f.placed; n > 0 {
		gone := slices.Clone(f.parts[f.placed:])
		wb.removeParts(f, f.placed, n)
		for _, p := range gone {
			wb.leavePut(p)
		}
	}
	wb.c.journalPlaced(f)
	wb.wakeWaiters(f)
}

// hasUnpublished reports whether there is data of a file that answers of the servers
// may know nothing of.
func (wb *writeBack) hasUnpublished(ino meta.Ino) bool {
	f, ok := wb.files.Get(ino)
	return ok && (f.dirty.bytes > 0 || len(f.parts) > 0)
}

// lastChangeSeq is the last seq of the log that changes an inode, for a question to the
// servers. If their answer is what counts, it must have all own data.
func (wb *writeBack) lastChangeSeq(ino meta.Ino) uint64 {
	if wb.hasUnpublished(ino) && !wb.c.leases.own(ino) {
		return wb.placeData(ino)
	}
	return wb.c.log.lastSeq(ino)
}

// exactAttr reports whether the attributes of an inode held under LeaseWrite
// are to the byte what the servers will have.
func (wb *writeBack) exactAttr(ino meta.Ino) bool {
	n := wb.c.leases.nodeOf(ino)
	return n == nil || !n.guess
}

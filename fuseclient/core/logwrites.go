package core

import (
	"slices"

	"agentdrive/fuseclient/internal/extentmap"
	"agentdrive/metaserver/meta"
)

// truncation is a change of size that is in the log. Extent maps older than it
// are valid only up to size.
type truncation struct {
	size    uint64
	version uint64 // data version after it
}

// logReadyParts appends Write records for the parts of a file that are ready.
func (wb *writeBack) logReadyParts(f *file) {
	for {
		n := f.partsForNextWrite(true)
		if n == 0 {
			return
		}
		wb.logParts(f, n)
	}
}

// logBufferedData appends Write records for all buffered data of a file, so
// that later records are ordered after it. It returns the file's last record
// that is not durable yet, or 0.
func (wb *writeBack) logBufferedData(ino meta.Ino) uint64 {
	if f, ok := wb.files.Get(ino); ok {
		wb.startPublish(f)
		wb.logAllParts(f)
	}
	return wb.c.log.lastSeq(ino)
}

// publishNewFiles logs the inline data of the closed files that these records create, so that it is sent with
// them. After DirtyAge it would cost the servers much more: they would store the inode twice, and a
// history would keep the empty file too.
func (wb *writeBack) publishNewFiles(records []*record) {
	for _, r := range records {
		create, ok := r.op.(*meta.Make)
		if !ok {
			continue
		}
		if f, ok := wb.files.Get(create.Ino); ok && f.handles == 0 && !f.unlinked && len(f.parts) == 0 && f.dirty.bytes <= lazyInline {
			wb.startPublish(f)
		}
	}
}

// logAllParts logs every part of a file, ready or not. All records that use a
// shared block are appended together. If one came later, the block could be
// freed with the other files' data before that record refers to it.
func (wb *writeBack) logAllParts(f *file) {
	var shared []*upload
	for _, p := range f.parts[f.loggedParts:] {
		if p.upload != nil && len(p.upload.parts) > 1 {
			shared = append(shared, p.upload)
		}
	}
	for _, b := range shared {
		for _, p := range b.parts {
			for p.rec == nil {
				wb.logParts(p.f, p.f.partsForNextWrite(false))
			}
		}
	}
	for f.loggedParts < len(f.parts) {
		wb.logParts(f, f.partsForNextWrite(false))
	}
}

// logParts appends one Write record for the next n parts. It is sent when their
// blocks are durable.
func (wb *writeBack) logParts(f *file, n int) {
	parts := f.parts[f.loggedParts : f.loggedParts+n]
	nd := wb.c.leases.nodeOf(f.ino)
	r := &record{inos: []meta.Ino{f.ino}}
	version := uint64(1) // unknown; any map requested from now on includes the data
	if nd.attrValid {
		nd.attr.DataVersion++
		version = nd.attr.DataVersion
		f.loggedVersion = version
	}
	size := f.logSize
	for _, p := range parts {
		p.rec, p.version, p.sizeBefore, p.sizeKnown = r, version, f.logSize, nd.attrValid
		f.logSize = max(f.logSize, p.end())
		if p.upload == nil {
			continue
		}
		if p.upload.rec == nil {
			p.upload.rec = r
		}
		if unlogged := func(q *part) bool { return q.rec == nil }; !slices.ContainsFunc(p.upload.parts, unlogged) {
			// Waiting for one of the files that share the block means waiting
			// for all of the block's records.
			for _, q := range p.upload.parts {
				if q.f != f {
					r.inos = append(r.inos, q.f.ino)
				}
			}
		}
	}
	f.loggedParts += n
	f.stampRecord(nd, r, parts)
	r.done = func(err error) { wb.onWriteDurable(f, r, err) }
	r.ready = f.buildWrite(r)
	wb.c.log.append(r)
	if !nd.attrValid {
		f.unversionedSeq = r.seq
	}
	if !nd.attrValid || f.logSize != size {
		f.noteResize(r, r.seq)
	}
	wb.c.journalPlaced(f)
}

// stampRecord gives a Write the time of its newest write, so that the servers
// compute the same mtime as this client. If one group of parts is split over
// several Writes, the earlier ones count back from that time. There is space
// for that, because a group has at least as many writes as parts.
func (f *file) stampRecord(nd *node, r *record, parts []*part) {
	last := parts[len(parts)-1]
	r.timestamp = int64(last.newest)
	if !last.endsGroup {
		for _, p := range f.parts[f.loggedParts:] {
			r.timestamp--
			if p.endsGroup {
				break
			}
		}
	}
	r.timestamp = max(r.timestamp, f.lastRecordTime+1)
	f.lastRecordTime = r.timestamp
	if nd.attrValid {
		nd.attr.Mtime, nd.attr.Ctime = max(nd.attr.Mtime, r.timestamp), max(nd.attr.Ctime, r.timestamp)
	}
}

// buildWrite builds a record's Write from its parts, and reports whether all
// their blocks are durable.
func (f *file) buildWrite(r *record) bool {
	w := &meta.Write{Ino: f.ino}
	ready := true
	for _, p := range f.parts[:f.loggedParts] {
		if p.rec != r {
			continue
		}
		f.mergeWriterCred(&w.Cred, &w.KillPriv, p.cred, p.killPriv)
		w.Extents = p.appendExtents(w.Extents)
		ready = ready && p.ready
		if b := p.upload; b != nil && b.rec == r && p.ready {
			w.Blocks = append(w.Blocks, b.block)
		}
	}
	r.op = w
	return ready
}

// markRecordsReady completes the records of a file whose blocks have become
// durable.
func (wb *writeBack) markRecordsReady(f *file) {
	for i, p := range f.parts[:f.loggedParts] {
		if r := p.rec; !r.ready && (i == 0 || f.parts[i-1].rec != r) && f.buildWrite(r) {
			wb.c.log.markReady(r)
		}
	}
}

// onWriteDurable removes the parts of a record that is durable. A record is
// lost only with its session, and dropData handles that case.
func (wb *writeBack) onWriteDurable(f *file, r *record, err error) {
	n := 0
	for n < f.loggedParts && f.parts[n].rec == r {
		n++
	}
	if err != nil || n == 0 {
		return
	}
	for _, p := range f.parts[:n] {
		wb.c.reads.addPartToMap(p)
		if p.upload != nil && p.upload.rec == r {
			wb.onBlockPublished(p.upload)
		}
	}
	wb.removePublished(f, n)
	wb.wakeWaiters(f)
	wb.removeIfUnused(f)
}

// cacheEmptyMap caches an empty extent map for a file that was just
// created, so that reading it needs no round trip.
func (wb *writeBack) cacheEmptyMap(ino meta.Ino) {
	wb.c.reads.maps.Fill(ino, wb.c.leases.nodeOf(ino).attr.DataVersion, extentmap.Range{End: meta.MaxSize})
}

// beforeTruncate is logBufferedData for a truncation. It first drops the data
// that the truncation would remove anyway.
func (wb *writeBack) beforeTruncate(ino meta.Ino, size uint64) {
	if f, ok := wb.files.Get(ino); ok && f.stickyErr == nil {
		if size == 0 {
			wb.logLastVersion(f)
			wb.discardUnlogged(f)
		} else if f.dirty.end() > size {
			wb.shrinkDirty(f, f.dirty.cost(), func() { f.dirty.removeRange(size, f.dirty.end()) })
			if f.dirty.bytes == 0 {
				f.killPriv = false
			}
			wb.c.journalPlaced(f)
		}
	}
	wb.logBufferedData(ino)
}

// truncateLocal applies a local truncation to the file's parts and cached map.
// The caller has logged the earlier data and set the node's attributes, and
// appends r next.
func (wb *writeBack) truncateLocal(r *record, ino meta.Ino, size uint64) {
	f, nd := wb.ensureFile(ino), wb.c.leases.nodeOf(ino)
	nd.attr.Bytes, nd.bytesEstimated = min(nd.attr.Bytes, size), true
	if size == 0 {
		nd.bytesEstimated = false
	}
	for _, p := range f.parts {
		p.visible = truncateSpans(p.visible, size)
	}
	wb.c.reads.truncateMap(ino, size)
	x := &truncation{size: size, version: nd.attr.DataVersion}
	f.truncations = append(f.truncations, x)
	f.loggedVersion = x.version
	f.noteResize(r, wb.c.log.last+1)
	done := r.done
	r.done = func(err error) {
		f.truncations = slices.DeleteFunc(f.truncations, func(y *truncation) bool { return x == y })
		if err == nil { // if the record is lost, no map will ever reach that version
			f.minMapVersion = max(f.minMapVersion, x.version)
		}
		if done != nil {
			done(err)
		}
		wb.removeIfUnused(f)
	}
}

// truncateSpans returns the parts of spans that lie below size.
func truncateSpans(spans []span, size uint64) []span {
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

// logLastVersion logs the buffered data of a small file that is about to be removed or emptied, so that a drive's
// history has that version. The data travels inline: an upload could fail, and would then hold up the removal.
// A program that churns through temporary files sends only the first few in each DirtyAge.
func (wb *writeBack) logLastVersion(f *file) {
	cfg := &wb.c.cfg
	if f.dirty.bytes == 0 || f.dirty.bytes > cfg.Inline || len(f.parts) > f.loggedParts {
		return
	}
	if period := wb.c.now / cfg.DirtyAge; period != wb.lastVersionPeriod {
		wb.lastVersionPeriod, wb.lastVersions = period, 0
	}
	if wb.lastVersions++; wb.lastVersions <= cfg.PromptCloses {
		wb.startUrgentPublish(f)
		wb.logAllParts(f)
	}
}

// beforeUnlink is called before the record that removes one of a file's names.
// If that is the last name of a closed, private file, data that logLastVersion leaves is not
// published, and is dropped when the kernel forgets the inode. Any other file may be open on another mount.
func (wb *writeBack) beforeUnlink(n *node) {
	f, ok := wb.files.Get(n.ino)
	if !ok {
		return
	}
	unlinked := n.attr.Nlink <= 1 && f.handles == 0
	if unlinked && n.private {
		wb.logLastVersion(f)
	} else {
		wb.logBufferedData(n.ino)
	}
	f.unlinked = unlinked
}

// unlinkedAndClosed reports whether the file has no name and no handle, so that
// it cannot be read once the kernel forgets it.
func (f *file) unlinkedAndClosed() bool { return f.unlinked && f.handles == 0 }

// onKernelForget drops the unreported error of a file that the kernel has
// forgotten, and its buffered data if it is unlinked.
func (wb *writeBack) onKernelForget(ino meta.Ino) {
	if f, ok := wb.files.Get(ino); ok && f.syncErr != nil {
		f.syncErr, wb.c.journal.failuresChanged = nil, true
		wb.removeIfUnused(f)
	}
	if f, ok := wb.files.Get(ino); ok && f.unlinkedAndClosed() && (f.dirty.bytes > 0 || len(f.parts) > f.loggedParts) {
		wb.discardUnlogged(f)
		wb.removeIfUnused(f)
	}
}

// discardUnlogged drops the data of a file that has no log record.
func (wb *writeBack) discardUnlogged(f *file) {
	if f.dirty.bytes > 0 {
		wb.shrinkDirty(f, f.dirty.cost(), func() { f.dirty.takeAll() })
		f.killPriv = false
	}
	if n := len(f.parts) - f.loggedParts; n > 0 {
		dropped := slices.Clone(f.parts[f.loggedParts:])
		wb.removeParts(f, f.loggedParts, n)
		for _, p := range dropped {
			wb.detachFromUpload(p)
		}
	}
	wb.c.journalPlaced(f)
	wb.wakeWaiters(f)
}

// hasUnpublished reports whether a file has data that the servers' replies may
// not include.
func (wb *writeBack) hasUnpublished(ino meta.Ino) bool {
	f, ok := wb.files.Get(ino)
	return ok && (f.dirty.bytes > 0 || len(f.parts) > 0)
}

// lastChangeSeq returns the last log record that changes an inode, to order a
// read after it. If the servers' reply will be used as is, without a local
// overlay, the buffered data is logged first.
func (wb *writeBack) lastChangeSeq(ino meta.Ino) uint64 {
	if wb.hasUnpublished(ino) && !wb.c.leases.isAuthoritative(ino) {
		return wb.logBufferedData(ino)
	}
	return wb.c.log.lastSeq(ino)
}

// exactAttr reports whether the cached attributes of an inode under a write
// lease are exactly those that the servers will compute.
func (wb *writeBack) exactAttr(ino meta.Ino) bool {
	n := wb.c.leases.nodeOf(ino)
	return n == nil || !n.bytesEstimated
}

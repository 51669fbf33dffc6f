package core

import (
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// losses records acknowledged changes that never reached the servers.
type losses struct {
	count int // files with lost data, and lost log records
	first error
}

func (l *losses) add(n int, err error) {
	if l.count == 0 {
		l.first = err
	}
	l.count += n
}

// Lost returns an errs.IO error if any acknowledged change was lost since the
// client started, whether or not that was reported to an application.
func (c *Client) Lost() error {
	if c.wb.losses.count == 0 {
		return nil
	}
	return errs.E("mount", errs.IO, fmt.Sprintf("%d buffered changes could not be stored", c.wb.losses.count),
		c.wb.losses.first)
}

// LostPages reports that the adapter fails the writeback of mapped pages, and drops those pages. The
// program may never ask for that error. Answer: *meta.EmptyResult.
type LostPages struct {
	Ino meta.Ino
	Err error
}

func (wb *writeBack) losePages(l LostPages) {
	f := wb.ensureFile(l.Ino)
	wb.recordLoss(f, l.Err)
	wb.removeIfUnused(f)
}

// rollBack handles a part whose block can never be stored, under a write lease.
// It drops that part and all later writes to the file, so that the file keeps a
// prefix of its writes and its size does not cover the lost data. Open handles
// fail from now on: their next write would leave a hole. An index that will be reset needs neither
// rule, and must keep its size, because its mappings would raise SIGBUS.
func (wb *writeBack) rollBack(f *file, failed int, cause error) {
	from := f.rollbackPoint(failed)
	lost := slices.Clone(f.parts[from:])
	wb.loseParts(f, from, len(lost), cause)
	if f.dirty.bytes > 0 {
		wb.shrinkDirty(f, f.dirty.cost(), func() { f.dirty.takeAll() })
		f.killPriv = false
	}
	isIndex := wb.c.databases.isRebuilt(f.ino)
	if f.handles > 0 && !isIndex {
		f.stickyErr = errs.E("write", errs.KindOf(cause),
			"earlier writes were lost; close the file and open it again", cause)
	}
	if lost[0].rec != nil {
		wb.voidRecords(f, lost)
	}
	wb.c.journalPlaced(f)
	if wb.c.leases.isAuthoritative(f.ino) {
		wb.logBufferedData(f.ino)
		n := wb.c.leases.nodeOf(f.ino)
		if isIndex {
			f.logSize = n.attr.Size
		}
		now := wb.c.leases.nextTimestamp(n)
		n.attr.DataVersion++
		n.attr.Size, n.attr.Bytes = f.logSize, min(n.attr.Bytes, f.logSize)
		n.attr.Mtime, n.attr.Ctime, n.bytesEstimated = now, now, true
		wb.c.log.append(&record{
			timestamp: now, ready: true, inos: []meta.Ino{f.ino},
			op: &meta.SetAttr{Ino: f.ino, Set: meta.SetSize, Size: f.logSize},
		})
	}
	wb.c.inval.invalidate([]Inval{{Ino: f.ino}}, nil)
}

// rollbackPoint returns the first part that is dropped with part i: the first
// of its log record or, if it has none, of its group.
func (f *file) rollbackPoint(i int) int {
	rec := f.parts[i].rec
	for i > 0 && f.parts[i-1].rec == rec && (rec != nil || !f.parts[i-1].endsGroup) {
		i--
	}
	return i
}

// voidRecords rewrites the log from the first lost part on, so that no record
// extends the file. None of these records has been sent: the first was waiting
// for its block. A Write becomes a SetAttr of the size, which advances the data
// version and the times exactly as the Write would have.
func (wb *writeBack) voidRecords(f *file, lost []*part) {
	f.logSize = lost[0].sizeBefore
	for _, r := range wb.c.log.recs[lost[0].rec.seq-wb.c.log.acked-1:] {
		switch op := r.op.(type) {
		case *meta.Write:
			if op.Ino != f.ino {
				continue
			}
			void := &meta.SetAttr{Ino: f.ino}
			if lost[0].sizeKnown {
				void.Set, void.Size = meta.SetSize, f.logSize
			}
			if op.KillPriv {
				void.Set, void.Cred = void.Set|meta.KillPriv, op.Cred
			}
			r.op = void
			wb.c.log.markReady(r)
		case *meta.SetAttr:
			if op.Ino == f.ino && op.Set&meta.SetSize != 0 && lost[0].sizeKnown {
				clamped := *op
				clamped.Size = min(op.Size, f.logSize)
				f.logSize, r.op = clamped.Size, &clamped
				wb.c.log.markReady(r)
			}
		}
	}
	for _, p := range lost {
		if p.upload != nil && p.rec != nil && p.upload.rec == p.rec {
			wb.reassignBlock(p.upload)
		}
	}
}

// reassignBlock makes the earliest remaining record that uses a shared block
// publish it, after the record that was to do so has been voided.
func (wb *writeBack) reassignBlock(b *upload) {
	var owner *file
	b.rec = nil
	for _, p := range b.parts {
		if p.rec != nil && (b.rec == nil || p.rec.seq < b.rec.seq) {
			b.rec, owner = p.rec, p.f
		}
	}
	if owner != nil && owner.buildWrite(b.rec) {
		wb.c.log.markReady(b.rec)
	}
}

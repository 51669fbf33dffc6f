package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// Bounds of the open block.
const (
	openBlockAge   = Time(20e6) // less than logDelay, because the log waits for the block
	openBlockFiles = 64         // each Write lists the files before it
)

// openBlock is a shared block that still takes files although its first Writes
// are in the log. It lets a program that sets the times of each file that it
// writes, such as tar, store many files with one upload.
//
// The servers free a block as soon as no file uses it, and would then refuse a
// later Write that names it. So the block is closed before anything that could
// remove its data gets a place in the log or is ordered after a record of it.
type openBlock struct {
	packer
	first   uint64 // its first record
	closeAt Time   // 0 if no block is open
}

// logIntoOpenBlock is logBufferedData for a caller that does not wait.
func (wb *writeBack) logIntoOpenBlock(ino meta.Ino) {
	f, ok := wb.files.Get(ino)
	if !ok {
		return
	}
	if f.dirty.bytes > 0 && len(f.parts) == 0 {
		before := f.dirty.cost()
		parts := wb.makeParts(f, f.dirty.takeAll(), before, lazyInline)
		if len(parts) == 1 && wb.mayShare(parts[0]) {
			wb.joinOpenBlock(parts[0])
		} else {
			wb.uploadEach(parts)
		}
	}
	wb.startPublish(f)
	wb.logAllParts(f)
}

// joinOpenBlock adds a part whose Write is the next record of the log.
func (wb *writeBack) joinOpenBlock(p *part) {
	o := &wb.open
	wb.closeBlockIfDue()
	if o.bytes+p.bytes > wb.c.cfg.BlockSize {
		wb.closeBlock()
	}
	if o.block == nil {
		o.first, o.closeAt = wb.c.log.last+1, wb.c.now+openBlockAge
	}
	o.add(p)
}

// closeBlockIfDue closes the open block if it is old or full, or if somebody
// waits for the log behind it.
func (wb *writeBack) closeBlockIfDue() {
	o := &wb.open
	if o.block == nil {
		return
	}
	if wb.c.now >= o.closeAt || len(o.block.parts) >= openBlockFiles || wb.c.log.flushTo >= o.first {
		wb.closeBlock()
	}
}

// closeBlockThrough closes the open block if record seq has to wait for it.
func (wb *writeBack) closeBlockThrough(seq uint64) {
	if seq >= wb.open.first {
		wb.closeBlock()
	}
}

// closeBlockBefore closes the open block unless r, the next record, can neither
// remove data of the block nor hold up its later records.
func (wb *writeBack) closeBlockBefore(r *record) {
	b := wb.open.block
	if b == nil {
		return
	}
	harmless := false
	switch op := r.op.(type) {
	case *meta.Make, *meta.SetXattr:
		harmless = true
	case *meta.Link:
		harmless = r.removed == 0 || !slices.ContainsFunc(b.parts, func(p *part) bool { return p.f.ino == r.removed })
	case *meta.SetAttr:
		harmless = op.Set&meta.SetSize == 0
	case *meta.Write:
		i := slices.IndexFunc(b.parts, func(p *part) bool { return p.f.ino == op.Ino })
		harmless = i < 0 && r.ready || i >= 0 && b.parts[i].rec == r
	}
	if !harmless {
		wb.closeBlock()
	}
}

func (wb *writeBack) closeBlock() {
	wb.uploadShared(&wb.open.packer)
	wb.open = openBlock{}
}

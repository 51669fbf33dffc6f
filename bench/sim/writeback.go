package sim

import (
	"agentdrive/internal/errs"
	"agentdrive/internal/rangeset"
	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// writeback is the adapter's work on a WRITE of mapped pages that have twins. A dirty page
// counts as changed in every byte, so the requests are the real adapter's, but nothing is merged.
type writeback struct {
	ad *adapter
	x  *call
	op client_core.WriteFile
}

// ask sends a request of the adapter's own. then runs among the effects of a step, so it must not step the core.
func (ad *adapter) ask(op any, then func(client_core.Answer)) {
	k := ad.k
	ad.soon(ad.delay(), func() {
		k.last++
		ad.asked[k.last] = then
		k.c.w.note("%s adapter request %d %T %s", k.c.name, k.last, op, brief(op))
		k.c.post(client_core.Request{ID: k.last, Op: op})
	})
}

// route gives an answer of the core to the adapter or the kernel, whichever has asked.
func (ad *adapter) route(a client_core.Answer) {
	then := ad.asked[a.ID]
	if then == nil {
		ad.k.answered(a)
		return
	}
	delete(ad.asked, a.ID)
	ad.k.c.w.note("%s adapter answer %d %v", ad.k.c.name, a.ID, a.Err)
	then(a)
}

// attempt writes the pages on condition that the file does not change after a read.
func (b *writeback) attempt() {
	read := client_core.ReadFile{Ino: b.op.Ino, Off: b.op.Off, Len: uint32(len(b.op.Data)), Direct: true, BeforeWrite: true}
	b.ad.ask(read, func(a client_core.Answer) {
		plan, ok := a.Result.(*client_core.FilePlan)
		if !ok {
			b.finish(a)
			return
		}
		size, base, data := 0, plan.Attr, b.ad.k.c.w.data
		for _, p := range plan.Pieces {
			size += int(p.Len)
		}
		data.pagesLost(data.inPages(b.op.Data[size:])) // another mount has truncated the file
		b.op.Data = b.op.Data[:size]
		op := b.op
		op.Base = &base
		b.ad.ask(op, b.onOutcome)
	})
}

func (b *writeback) onOutcome(a client_core.Answer) {
	changed := errs.Is(a.Err, errs.Exist)
	switch {
	case changed && b.ad.rng.IntN(2) == 0:
		b.ad.k.c.w.oracle.stats.repeatedWritebacks++
		b.attempt()
	case changed, errs.Is(a.Err, errs.Unsupported):
		b.x.uncached = true
		b.writeRuns(0)
	default:
		b.finish(a)
	}
}

// writeRuns writes the data from an offset on without a condition. Each page is a run.
func (b *writeback) writeRuns(from int) {
	op, end := b.op, min(from+meta.MaxInline/unit*unit, len(b.op.Data))
	op.Off, op.Data = op.Off+uint64(from), op.Data[from:end]
	for at := uint64(0); len(op.Data) > unit && at < uint64(len(op.Data)); at += unit {
		op.Only = append(op.Only, rangeset.Range{Off: at, End: at + unit})
	}
	b.ad.ask(op, func(a client_core.Answer) {
		if a.Err != nil || end == len(b.op.Data) {
			b.finish(a)
		} else {
			b.writeRuns(end)
		}
	})
}

func (b *writeback) finish(a client_core.Answer) {
	a.ID = b.x.id
	b.ad.k.answered(a)
}

// losePages reports a refused writeback to the core. The reply follows, and then the pages are dropped.
func (ad *adapter) losePages(r *reply, op client_core.WriteFile) {
	off := uint32(op.Off / unit)
	r.drop = ad.promise(op.Ino, pageSpan{off, off + uint32(len(op.Data)/unit)})
	ad.k.failed = true
	ad.k.c.w.oracle.stats.refusedWritebacks++
	write := func(client_core.Answer) { ad.soon(ad.delay(), func() { ad.write(r) }) }
	if ad.rule() == hideLostPages {
		write(r.a)
		return
	}
	ad.ask(client_core.LostPages{Ino: op.Ino, Err: r.a.Err}, write)
}

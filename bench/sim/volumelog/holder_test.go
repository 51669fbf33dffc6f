package volumelog

import (
	"bytes"
	"fmt"
	"slices"

	"agentdrive/chunkserver/chunk"
	"agentdrive/replication/writelog"
)

// holder is a volume's user, with the state that outlives its daemon.
type holder struct {
	w       *world
	session *session
	daemon  *daemon
	retired bool

	history []disk // the content after each change
	flushed int    // the index of the last one that a flush has covered
	dirty   [sectors]bool
	found   *disk // by the next holder

	lastLog chunk.LogPosition
	logOpen bool
}

// attach starts a holder, which must find everything that the previous one flushed.
func (w *world) attach() {
	if old := w.holder; old != nil {
		old.found = new(w.file)
		old.checkSurvivor(w.file, "the next holder")
		w.spawn(always, func() {
			w.await(func() bool { return w.chance(30) })
			old.retired = true
		})
	}
	w.holder = &holder{w: w, session: w.session, history: []disk{w.file}}
	w.holder.startDaemon()
}

func (h *holder) content() disk { return h.history[len(h.history)-1] }

// checkSurvivor checks that each sector is as of the last flush, or later.
func (h *holder) checkSurvivor(found disk, who string) {
	h.w.counts["checks by "+who]++
	for i, value := range found {
		if !slices.ContainsFunc(h.history[h.flushed:], func(d disk) bool { return d[i] == value }) {
			h.w.failure = fmt.Sprintf("%s finds %v, but %v was flushed", who, found, h.history[h.flushed])
		}
	}
}

// resumeIn continues in a new session if the holder believes that nothing was lost.
func (h *holder) resumeIn(s *session) bool {
	if slices.Contains(h.dirty[:], true) || !h.daemon.writer.SessionEnded() && h.w.broken != "fail after replay" {
		return false
	}
	h.session = s
	h.w.counts["resumed holders"]++
	if h.w.file != h.content() {
		h.w.failure = fmt.Sprintf("the disk went back from %v to %v under its holder", h.content(), h.w.file)
	}
	return true
}

// publish writes one sector from the write cache to the file.
func (h *holder) publish(sector int) bool {
	if h.dirty[sector] && !h.session.ended {
		h.w.file[sector], h.dirty[sector] = h.content()[sector], false
	}
	return !h.dirty[sector]
}

// daemon drives a writelog.Writer, as package writeback does.
type daemon struct {
	*holder
	writer            writelog.Writer
	logSession        *session
	flushing, folding bool
}

// startDaemon kills the current daemon, if there is one.
func (h *holder) startDaemon() {
	d := &daemon{holder: h, writer: writelog.Writer{Limits: writelog.Limits{Record: 80, Unfolded: 300}}}
	if h.daemon != nil {
		d.logSession = h.daemon.logSession
		d.writer.Inherit(h.lastLog, !h.logOpen || h.w.broken == "close after takeover")
	}
	h.daemon = d
	writeBack := func() { h.publish(h.w.random.IntN(sectors)) }
	for _, work := range []func(){d.use, d.use, d.maintain, writeBack} {
		h.w.spawn(func() bool { return h.daemon == d && !h.retired }, func() {
			for {
				h.w.delay()
				work()
			}
		})
	}
}

func (d *daemon) use() {
	w := d.w
	if w.chance(3) {
		d.flush()
		return
	}
	c := writelog.Change{Off: w.random.Uint64N(sectors - 1), Len: 1 + w.random.Uint64N(2)}
	if !w.chance(5) {
		c.Data = bytes.Repeat([]byte{byte(1 + w.random.IntN(255))}, int(c.Len))
	}
	next := d.content()
	next.apply(c)
	d.history = append(d.history, next)
	d.dirty[c.Off], d.dirty[c.Off+c.Len-1] = true, true
	d.writer.Add(c)
}

func (d *daemon) lock(held *bool) (unlock func()) {
	d.w.await(func() bool { return !*held })
	*held = true
	return func() { *held = false }
}

func (d *daemon) flush() {
	change, covered := d.writer.LastChange(), len(d.history)-1
	defer d.lock(&d.flushing)()
	if a, ok := d.writer.BeginAppend(); ok {
		d.writer.EndAppend(d.append(a))
	}
	if !d.writer.IsDurable(change) {
		d.fold(true)
	}
	if d.writer.IsDurable(change) {
		d.flushed = max(d.flushed, covered)
		if d.found != nil {
			d.checkSurvivor(*d.found, "the thief")
		}
	}
}

func (d *daemon) append(a writelog.Append) bool {
	w, s, record, stored := d.w, d.logSession, bytes.Clone(a.Record), 0
	for _, server := range a.Members {
		if w.call(func() bool { return w.store(s, server, a.Position, record) }) {
			stored++
		}
	}
	return stored == len(a.Members) || stored > 0 && w.broken == "all members"
}

func (d *daemon) fold(flush bool) {
	defer d.lock(&d.folding)()
	w, s, f := d.w, d.logSession, d.writer.BeginFold()
	if flush {
		f = d.writer.BeginFlush()
	}
	for _, sector := range w.random.Perm(sectors) {
		w.pause()
		if (flush || w.broken != "sync before trim") && !d.publish(sector) {
			return
		}
	}
	skip := f.Position == 0 || flush && !f.Closes() && w.broken == "trim at a large flush"
	if !skip && !w.call(func() bool { return w.advance(s, writelog.Descriptor{Folded: f.Position}) }) {
		return
	}
	d.writer.EndFold(f)
	if f.Closes() {
		d.lastLog, d.logOpen = f.Position, false
	}
}

func (d *daemon) maintain() {
	switch w := d.w; {
	case d.writer.Phase() == writelog.Closed && !d.folding:
		s, start := d.session, d.writer.BeginOpen()
		d.logSession, d.lastLog, d.logOpen = s, start, true
		answered := w.call(func() bool { return w.openLog(s, start) })
		d.writer.EndOpen(s.descriptor.Members, answered)
	case w.chance(8):
		d.fold(false)
	case w.chance(40):
		d.writer.Close()
	}
}

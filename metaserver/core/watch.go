package core

import (
	"cmp"
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
)

// Some system calls use the kernel's cached size or path without asking the filesystem, so
// those must be pushed to the client (see meta.Watch). A session watches the size of each file
// that it has open without a lease, and hears of renames of the directories that it pins. Both
// are read from the state after the change is applied. No lease is recalled, so writers keep
// buffering.

// sizeWatch is one stream's watch of one file. It has at most one notice in flight, and all
// changes in the meantime share the next.
type sizeWatch struct {
	stream *stream
	key    inodeKey

	noticeID    uint64    // of the notice in flight, or 0
	deadline    Time      // writers stop waiting for that notice then
	changed     bool      // the file has changed since that notice was begun
	writers     []*waiter // wait for that notice
	nextWriters []*waiter // wait for the next one

	size    uint64 // in the last notice
	hasSize bool   // false while the read for the next notice is in progress
	resized bool   // a change since the last notice was begun may have given the file another size
}

// keepsSize reports whether an applied change has left the file with the size in the last notice.
func (w *sizeWatch) keepsSize(op meta.Op) bool {
	if !w.hasSize || w.resized {
		return false
	}
	switch op := op.(type) {
	case *meta.Write:
		return !op.Append && !slices.ContainsFunc(op.Extents, func(e meta.Extent) bool { return e.Off+uint64(e.Len) > w.size })
	case *meta.SetAttr:
		return op.Size == w.size
	}
	return false
}

// watchers sends size and rename notices.
type watchers struct {
	*env
	stateReader *stateReader

	byInode map[inodeKey][]*sizeWatch
	awaited map[*sizeWatch]bool // the watches for which writers wait
	merges  []*Submitted        // results that wait for notices
}

func newWatchers(e *env, reader *stateReader) *watchers {
	return &watchers{env: e, stateReader: reader, byInode: map[inodeKey][]*sizeWatch{}, awaited: map[*sizeWatch]bool{}}
}

func (ws *watchers) onWatch(st *stream, f *meta.Watch) {
	if st.watches == nil {
		st.watches = map[meta.Ino]*sizeWatch{}
	}
	for _, ino := range f.Files {
		switch w := st.watches[ino]; {
		case f.Off && w != nil:
			ws.unwatch(w)
		case !f.Off && w == nil && len(st.watches) < ws.cfg.MaxLeases:
			w = &sizeWatch{stream: st, key: inodeKey{st.session.Drive, ino}}
			st.watches[ino] = w
			ws.byInode[w.key] = append(ws.byInode[w.key], w)
			ws.sendSize(w)
		}
	}
}

func (ws *watchers) unwatch(w *sizeWatch) {
	delete(w.stream.watches, w.key.ino)
	ws.byInode[w.key] = slices.DeleteFunc(ws.byInode[w.key], func(x *sizeWatch) bool { return x == w })
	if len(ws.byInode[w.key]) == 0 {
		delete(ws.byInode, w.key)
	}
	ws.wakeWriters(w)
}

// dropWatches ends the watches of a stream that is closing.
func (ws *watchers) dropWatches(st *stream) {
	for _, ino := range slices.Sorted(maps.Keys(st.watches)) {
		ws.unwatch(st.watches[ino])
	}
}

func (ws *watchers) wakeWriters(w *sizeWatch) {
	for _, writer := range slices.Concat(w.writers, w.nextWriters) {
		writer.done(&ws.ready)
	}
	w.writers, w.nextWriters = nil, nil
	delete(ws.awaited, w)
}

// readFor reads the state within the subtree of a stream's session. It does not call then if
// the stream is closed meanwhile.
func (ws *watchers) readFor(st *stream, op meta.Op, then func(meta.Result)) Token {
	return ws.stateReader.read(st.session.Drive, st.session.Subtree(), op, func(o meta.Outcome) {
		if !st.closed {
			then(o.Result)
		}
	})
}

// sendSize begins a notice.
func (ws *watchers) sendSize(w *sizeWatch) {
	st := w.stream
	w.deadline, w.changed = ws.now+ws.responseGrace(), false
	w.hasSize, w.resized = false, false
	w.noticeID = uint64(ws.readFor(st, &meta.GetAttr{Ino: w.key.ino}, func(res meta.Result) {
		switch a, ok := res.(*meta.AttrResult); {
		case st.watches[w.key.ino] != w: // the watch has ended
		case ok:
			w.size, w.hasSize = a.Attr.Size, true
			ws.send(st, &meta.SizeChanged{ID: w.noticeID, Attr: a.Attr})
		default: // the file is deleted, or outside the subtree
			ws.unwatch(w)
		}
	}))
}

func (ws *watchers) onSizeSeen(st *stream, f *meta.SizeSeen) {
	w := st.watches[f.Ino]
	if w == nil || w.noticeID != f.ID {
		return
	}
	next := w.nextWriters
	w.noticeID, w.nextWriters = 0, nil
	ws.wakeWriters(w)
	w.writers = next
	if len(next) > 0 {
		ws.awaited[w] = true
	}
	if w.changed {
		ws.sendSize(w)
	}
}

// expireNotices lets writers continue without the watchers that do not answer. It needs no
// timer, because a leader steps at least once in each tickInterval.
func (ws *watchers) expireNotices() {
	var late []*sizeWatch
	for w := range ws.awaited {
		if w.deadline <= ws.now {
			late = append(late, w)
		}
	}
	slices.SortFunc(late, func(a, b *sizeWatch) int { return cmp.Compare(a.noticeID, b.noticeID) })
	for _, w := range late {
		ws.wakeWriters(w)
	}
}

// announce notifies the watchers of an applied operation. It must be called before the reply
// is sent, so that Announcing precedes it. A session is not notified of its own logged
// operations: it holds the write lease, so its kernel is up to date.
func (ws *watchers) announce(se *session, op meta.Op, logged bool) {
	if r, ok := op.(*meta.Rename); ok {
		ws.announceMove(se, r.OldParent, r.NewParent, r.NewName)
		if r.Flags&meta.RenameExchange != 0 {
			ws.announceMove(se, r.NewParent, r.OldParent, r.OldName)
		}
		return
	}
	if len(ws.byInode) == 0 {
		return
	}
	desc := meta.Describe(op)
	if desc.Access != meta.ChangesContent {
		return
	}
	writer := &waiter{}
	for _, w := range ws.byInode[inodeKey{se.Drive, desc.Inodes[0]}] {
		// Most changes of a locked file keep its size, and all mounts that wait for the lock watch it.
		w.resized = !w.keepsSize(op)
		switch {
		case logged && w.stream.session == se:
		case w.resized:
			ws.sizeChanged(w, writer)
		case w.noticeID != 0: // the watcher may not have that size yet
			ws.awaitNotice(w, &w.writers, writer)
		}
	}
	if writer.pending == 0 {
		return
	}
	st, id := se.stream, uint64(ws.tokens.next())
	tellWriter := func(done bool) {
		if st != nil && st.watches != nil && st == se.stream {
			ws.send(st, &meta.Announcing{ID: id, Done: done})
		}
	}
	tellWriter(false)
	writer.then = func() { tellWriter(true) }
}

// announceLog is announce for a batch of records. A repeated rename is announced once, because
// each lookup would see the state after the whole batch.
func (ws *watchers) announceLog(se *session, records []meta.LogRecord) {
	var last *meta.Rename
	for _, record := range records {
		if r, ok := record.Op.(*meta.Rename); ok {
			if last != nil && r.Flags == 0 && r.OldParent == last.OldParent && r.NewParent == last.NewParent && r.NewName == last.NewName {
				continue
			}
			last = r
		}
		ws.announce(se, record.Op, true)
	}
}

// announceMerge notifies all watchers on a drive after a merge, an undo or a rollback, which may
// have changed any file in place. It emits the result when the watchers have their new sizes.
func (ws *watchers) announceMerge(d *drive, result Submitted) {
	merge := &waiter{pending: 1, then: func() {
		ws.merges = slices.DeleteFunc(ws.merges, func(r *Submitted) bool { return r == &result })
		ws.answerMerge(result)
	}}
	ws.merges = append(ws.merges, &result)
	for _, se := range d.sessions {
		if st := se.stream; st != nil {
			for _, ino := range slices.Sorted(maps.Keys(st.watches)) {
				st.watches[ino].resized = true
				ws.sizeChanged(st.watches[ino], merge)
			}
		}
	}
	merge.done(&ws.ready)
}

// answerMerges emits the waiting results when the term ends. The watchers get their sizes from the next leader.
func (ws *watchers) answerMerges() {
	for _, result := range ws.merges {
		ws.answerMerge(*result)
	}
}

func (ws *watchers) answerMerge(result Submitted) {
	if result.Token != 0 { // otherwise the core itself has ended the merge
		ws.emit(result)
	}
}

// sizeChanged notifies a watcher, and makes the writer wait for it.
func (ws *watchers) sizeChanged(w *sizeWatch, writer *waiter) {
	waiting := &w.writers
	if w.noticeID == 0 {
		ws.sendSize(w)
	} else {
		w.changed = true
		waiting = &w.nextWriters
	}
	ws.awaitNotice(w, waiting, writer)
}

// awaitNotice adds a writer to one of a watch's lists, unless the watcher is already overdue.
func (ws *watchers) awaitNotice(w *sizeWatch, waiting *[]*waiter, writer *waiter) {
	if ws.now < w.deadline {
		*waiting = append(*waiting, writer)
		writer.pending++
		ws.awaited[w] = true
	}
}

// announceMove notifies the sessions that pin a directory which a rename has moved. A log
// record does not name the moved inode, so it is looked up under its new name. If it has been
// moved again since, that rename is announced too.
func (ws *watchers) announceMove(mover *session, from, to meta.Ino, name string) {
	d := mover.drive
	mayPinIt := func(se *session) bool {
		return se != mover && se.stream != nil && se.stream.watches != nil && (se.Root == from || se.mayPin(from))
	}
	if !slices.ContainsFunc(d.sessions, mayPinIt) {
		return
	}
	// Most renames move files, which one read shows for all sessions.
	ws.stateReader.read(d.id, 0, &meta.Lookup{Parent: to, Name: name}, func(o meta.Outcome) {
		e, ok := o.Result.(*meta.EntryResult)
		if !ok || !e.Attr.IsDir() {
			return
		}
		for _, se := range d.sessions {
			if mayPinIt(se) && se.mayPin(e.Attr.Ino) {
				st := se.stream
				ws.readFor(st, &meta.GetAttr{Ino: e.Attr.Ino}, func(res meta.Result) {
					if _, inSubtree := res.(*meta.AttrResult); inSubtree {
						ws.send(st, &meta.Moved{Dir: e.Attr.Ino})
					}
				})
			}
		}
	})
}

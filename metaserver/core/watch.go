package core

import (
	"maps"
	"slices"

	"agentdrive/metaserver/meta"
)

// Sessions that have a file open without a lease watch its size, and all sessions hear
// of renames of the directories that they pin (see meta.Watch). Both are read from the
// state after the change is applied. No lease is recalled, so writers keep buffering.

// sizeWatch is one stream's watch of one file. It has one notice under way at a time;
// changes meanwhile share the next.
type sizeWatch struct {
	stream *stream
	ino    meta.Ino
	notice uint64  // under way; 0: none
	due    Time    // after which nobody waits for it
	stale  bool    // the file changed after it was begun
	waits  []*wait // for it
	next   []*wait // for the one after it
}

func (s *Server) onWatch(st *stream, se *session, f *meta.Watch) {
	if st.watches == nil {
		st.watches = map[meta.Ino]*sizeWatch{}
	}
	for _, ino := range f.Files {
		switch w := st.watches[ino]; {
		case f.Off && w != nil:
			s.unwatch(w)
		case !f.Off && w == nil && len(st.watches) < s.cfg.MaxLeases:
			w = &sizeWatch{stream: st, ino: ino}
			st.watches[ino] = w
			se.drive.watches[ino] = append(se.drive.watches[ino], w)
			s.sendSize(w)
		}
	}
}

func (s *Server) unwatch(w *sizeWatch) {
	delete(w.stream.watches, w.ino)
	all := w.stream.session.drive.watches
	all[w.ino] = slices.DeleteFunc(all[w.ino], func(x *sizeWatch) bool { return x == w })
	if len(all[w.ino]) == 0 {
		delete(all, w.ino)
	}
	s.releaseWriters(w)
}

// dropWatches ends the watches of a stream that closes.
func (s *Server) dropWatches(st *stream) {
	for _, ino := range slices.Sorted(maps.Keys(st.watches)) {
		s.unwatch(st.watches[ino])
	}
}

func (s *Server) releaseWriters(w *sizeWatch) {
	for _, x := range slices.Concat(w.waits, w.next) {
		s.done(x)
	}
	w.waits, w.next = nil, nil
	delete(s.awaited, w)
}

// readFor reads the state for the core itself, within the reach of a stream's session.
// then is not called if the stream ends first.
func (s *Server) readFor(st *stream, op meta.Op, then func(meta.Result)) Token {
	tok := s.openToken()
	s.reads[tok] = &read{stream: st, then: then}
	s.emit(Read{tok, st.session.Drive, op, st.session.Subtree()})
	return tok
}

// sendSize begins a notice.
func (s *Server) sendSize(w *sizeWatch) {
	st := w.stream
	w.due, w.stale = s.now+s.within(), false
	w.notice = uint64(s.readFor(st, &meta.GetAttr{Ino: w.ino}, func(res meta.Result) {
		switch a, ok := res.(*meta.AttrResult); {
		case st.watches[w.ino] != w:
		case ok:
			s.emit(Send{st.id, &meta.SizeChanged{ID: w.notice, Attr: a.Attr}})
		default: // gone, or out of reach
			s.unwatch(w)
		}
	}))
}

func (s *Server) onSizeSeen(st *stream, f *meta.SizeSeen) {
	w := st.watches[f.Ino]
	if w == nil || w.notice != f.ID {
		return
	}
	next := w.next
	w.notice, w.next = 0, nil
	s.releaseWriters(w)
	w.waits = next
	if len(next) > 0 {
		s.awaited[w] = true
	}
	if w.stale {
		s.sendSize(w)
	}
}

// endOverdueNotices lets writers go on without a watcher that does not answer. A leader
// steps at each beat at least, so there is no timer.
func (s *Server) endOverdueNotices() {
	var late []*sizeWatch
	for w := range s.awaited {
		if w.due <= s.now {
			late = append(late, w)
		}
	}
	slices.SortFunc(late, func(a, b *sizeWatch) int { return int(a.notice - b.notice) })
	for _, w := range late {
		s.releaseWriters(w)
	}
}

// announce follows an applied operation, before its session hears of it. logged: the
// session holds the inodes for writing, so its own kernel is right.
func (s *Server) announce(se *session, op meta.Op, logged bool) {
	if r, ok := op.(*meta.Rename); ok {
		s.announceMove(se, r.OldParent, r.NewParent, r.NewName)
		if r.Flags&meta.RenameExchange != 0 {
			s.announceMove(se, r.NewParent, r.OldParent, r.OldName)
		}
		return
	}
	if len(se.drive.watches) == 0 {
		return
	}
	all := &wait{}
	for _, w := range se.drive.watches[resizedBy(op)] {
		if !logged || w.stream.session != se {
			s.sizeChanged(w, all)
		}
	}
	if all.left == 0 {
		return
	}
	st, id := se.stream, uint64(s.token())
	tell := func(done bool) {
		if st != nil && st.watches != nil && st == se.stream {
			s.emit(Send{st.id, &meta.Announcing{ID: id, Done: done}})
		}
	}
	tell(false)
	all.then = func() { tell(true) }
}

// resizedBy returns the file whose size an operation may change, or 0.
func resizedBy(op meta.Op) meta.Ino {
	switch op := op.(type) {
	case *meta.Write:
		return op.Ino
	case *meta.Fallocate:
		return op.Ino
	case *meta.SetAttr:
		if op.Set&meta.SetSize != 0 {
			return op.Ino
		}
	}
	return 0
}

// sizeChanged has a watcher notified, and lets writer wait for that unless the watcher is
// overdue already.
func (s *Server) sizeChanged(w *sizeWatch, writer *wait) {
	list := &w.next
	if w.stale = w.notice != 0; !w.stale {
		s.sendSize(w)
		list = &w.waits
	}
	if s.now < w.due {
		*list = append(*list, writer)
		writer.left++
		s.awaited[w] = true
	}
}

// announceMove tells the sessions that pin what was moved out of the directory from, if
// it is a directory. Log records do not name it, so it is looked up at its new place; if
// it has moved on, that is announced too.
func (s *Server) announceMove(mover *session, from, to meta.Ino, name string) {
	for _, se := range mover.drive.sessions {
		st := se.stream
		if se == mover || st == nil || st.watches == nil || se.Root != from && !se.holds(from) {
			continue
		}
		s.readFor(st, &meta.Lookup{Parent: to, Name: name}, func(res meta.Result) {
			if e, ok := res.(*meta.EntryResult); ok && e.Attr.IsDir() && se.holds(e.Attr.Ino) {
				s.emit(Send{st.id, &meta.Moved{Dir: e.Attr.Ino}})
			}
		})
	}
}

package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// A kernel keeps an inode that it looked up until it needs the memory, and with it
// an orphan's space, which counts in the drive and its quota. It lets go at once if
// it is told that the name is gone. Who held a lease on the directory was told by
// the recall; others believe nothing of it and were asked for nothing. So the leader
// names the last name of an orphan to those who still pin it after a moment, which
// who took it away himself does not.

// lastName is the last name that an orphan had.
type lastName struct {
	dir   meta.Ino // 0: not known
	name  string
	above []meta.Ino // subtrees in which it was

	awaited Time // until when operations over the quota wait for its space; 0: none has
}

func lastNameOf(o *Orphan) lastName { return lastName{dir: o.Dir, name: o.Name, above: o.Above} }

// lingering is an orphan whose pins are looked at when it is time.
type lingering struct {
	orphanKey
	at Time
}

// maxNameless bounds the names of one frame, and those looked at in one step.
const maxNameless = 1024

// lingers has those told who still pin an orphan in a moment.
func (s *Server) lingers(k orphanKey) {
	s.orphans.linger = append(s.orphans.linger, lingering{k, s.now + s.beat()})
}

// tellNameless tells sessions of the names that went from under inodes which they
// pin. A leader steps at each beat at least, so there is no timer. A session without
// a stream hears of them when it has declared its pins on the next one.
func (s *Server) tellNameless() {
	o := &s.orphans
	n := 0
	frames := map[meta.SessionID]*meta.Nameless{}
	for ; n < min(len(o.linger), maxNameless) && o.linger[n].at <= s.now; n++ {
		k := o.linger[n].orphanKey
		last := o.names[k]
		for _, id := range o.pins[k] {
			if se := s.sessions[id]; se == nil || se.stream == nil || last.name == "" || !se.knew(&last) {
				continue
			}
			if frames[id] == nil {
				frames[id] = &meta.Nameless{}
			}
			frames[id].Inos = append(frames[id].Inos, meta.LastName{Ino: k.ino, Dir: last.dir, Name: last.name})
		}
	}
	if n == 0 {
		return
	}
	if o.linger = o.linger[n:]; len(o.linger) == 0 {
		o.linger = nil
	}
	for _, id := range s.order {
		if f := frames[id]; f != nil {
			s.emit(Send{s.sessions[id].stream.id, f})
		}
	}
}

// knew reports whether a session may hear of a name: it was in its subtree.
func (se *session) knew(last *lastName) bool {
	return last.dir != 0 && (se.Subtree() == 0 || slices.Contains(last.above, se.Subtree()))
}

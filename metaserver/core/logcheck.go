package core

import (
	"fmt"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// A record that removes or renames a name also changes the inode of that name, and a correct
// client has its write lease. But the record does not say which inode that is. For an untrusted
// session, the leader finds it in the state and in the records in flight, and checks the lease.
// The state then refuses the record if the name refers to another inode (state.LogCheck).

// maxRecordsInFlight is where an untrusted stream waits for its log, so that others do not have to.
const maxRecordsInFlight = 4 * meta.OpWindow

// loggedName is the effect of a record on one name. ino is 0 if it removes the name.
type loggedName struct {
	seq  uint64
	name state.NameKey
	ino  meta.Ino
}

// nameResolution finds the inodes of the names that a batch of records removes.
type nameResolution struct {
	stream  *stream
	batch   *meta.Log
	known   map[state.NameKey]meta.Ino
	unknown []state.NameKey // are being read from the state
}

// resolveNames holds the stream while it reads the names that no record in flight changes.
func (lr *logReceiver) resolveNames(st *stream, f *meta.Log) {
	r := &nameResolution{stream: st, batch: f, known: map[state.NameKey]meta.Ino{}}
	var wanted []state.NameKey
	for _, record := range f.Records {
		for _, name := range state.RemovedNames(record.Op) {
			if _, seen := r.known[name]; !seen {
				r.known[name], wanted = 0, append(wanted, name)
			}
		}
	}
	inFlight := map[state.NameKey]bool{}
	if len(wanted) > 0 {
		for _, n := range st.session.log.names {
			if _, ok := r.known[n.name]; ok {
				r.known[n.name], inFlight[n.name] = n.ino, true
			}
		}
	}
	for _, name := range wanted {
		if !inFlight[name] {
			r.unknown = append(r.unknown, name)
		}
	}
	if len(r.unknown) == 0 {
		lr.propose(st, f, r)
		return
	}
	token := lr.tokens.next()
	lr.resolutions[token], st.held = r, true
	lr.emit(ResolveNames{token, st.session.Drive, r.unknown})
}

func (lr *logReceiver) onNamesResolved(ev NamesResolved) {
	r := lr.resolutions[ev.Token]
	delete(lr.resolutions, ev.Token)
	switch {
	case r == nil || r.stream.closed: // the client sends the batch again
	case ev.Err != nil || len(ev.Inos) != len(r.unknown):
		lr.emit(Notice{Text: fmt.Sprintf("cannot check a session's log; it must reconnect: %v", ev.Err), Session: r.stream.session.ID})
		lr.streams.close(r.stream)
	default:
		for i, name := range r.unknown {
			r.known[name] = ev.Inos[i]
		}
		lr.streams.release(r.stream)
		lr.propose(r.stream, r.batch, r)
	}
}

// advance returns the inodes of the names that the next record removes, and notes its effects.
// A record that was applied before has none.
func (r *nameResolution) advance(se *session, seq uint64, op meta.Op) (named []meta.Ino) {
	set := func(name state.NameKey, ino meta.Ino) {
		if seq > se.LastLogSeq {
			r.known[name] = ino
			se.log.names = append(se.log.names, loggedName{seq, name, ino})
		}
	}
	removed := state.RemovedNames(op)
	for _, name := range removed {
		named = append(named, r.known[name])
		set(name, 0)
	}
	switch op := op.(type) {
	case *meta.Make:
		set(state.NameKey{Dir: op.Parent, Name: op.Name}, op.Ino)
	case *meta.Link:
		set(state.NameKey{Dir: op.Parent, Name: op.Name}, op.Ino)
	case *meta.Rename:
		set(removed[1], named[0])
	}
	return named
}

package core

import "agentdrive/metaserver/meta"

// stateReader asks the adapter to read the applied state. It tracks the reads in flight
// because their results can pin inodes: see orphanTracker.
type stateReader struct {
	*env
	reads   map[Token]func(meta.Outcome)
	resumes map[Token]*stream
}

func newStateReader(e *env) *stateReader {
	return &stateReader{env: e, reads: map[Token]func(meta.Outcome){}, resumes: map[Token]*stream{}}
}

// read executes op within a subtree, or within the whole drive if subtree is 0, and passes
// the outcome to done. The changeLog remembers changes since the returned token until done
// has returned.
func (r *stateReader) read(drive meta.DriveID, subtree meta.Ino, op meta.Op, done func(meta.Outcome)) Token {
	token := r.tokens.beginRead()
	r.reads[token] = done
	r.emit(Read{Token: token, Drive: drive, Op: op, Subtree: subtree})
	return token
}

func (r *stateReader) onReadDone(ev ReadDone) {
	done := r.reads[ev.Token]
	if done == nil {
		return // from an earlier term
	}
	delete(r.reads, ev.Token)
	done(ev.Outcome)
	r.tokens.endRead(ev.Token)
}

// readSession reads the stored record of the session that a stream wants to resume.
func (r *stateReader) readSession(st *stream, f *meta.Resume) {
	token := r.tokens.beginRead()
	r.resumes[token] = st
	r.emit(ReadSession{token, f.Session, f.Epoch, f.Nonce, st.drive})
}

// finishSessionRead returns the stream of a readSession, or nil if it is from an earlier term.
func (r *stateReader) finishSessionRead(token Token) *stream {
	st := r.resumes[token]
	delete(r.resumes, token)
	r.tokens.endRead(token)
	return st
}

// oldestInFlight returns the token of the oldest read in flight, or the next token.
func (r *stateReader) oldestInFlight() Token {
	oldest := r.tokens.last + 1
	for token := range r.reads {
		oldest = min(oldest, token)
	}
	for token := range r.resumes {
		oldest = min(oldest, token)
	}
	return oldest
}

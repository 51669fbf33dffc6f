package core

import "agentdrive/metaserver/meta"

// env is shared by all components: the configuration, the current time, and the output of
// the current step. It outlives leader terms.
type env struct {
	cfg     Config
	breaks  breaks
	now     Time // excludes process pauses; see timer
	tokens  tokenSource
	ready   readyQueue
	effects []Effect
	stats   Stats
	version meta.ClusterVersion
	prover  prover
}

func (e *env) emit(effect Effect) { e.effects = append(e.effects, effect) }

func (e *env) send(st *stream, f meta.Frame) {
	if reply, ok := f.(*meta.Reply); ok {
		e.sendProofs(st, reply.Grants)
	}
	e.emit(Send{st.id, f})
}

// checksLogs reports whether the group can apply a state.LogCheck.
func (e *env) checksLogs() bool { return e.version >= meta.GateCheckedLogs }

// readyQueue holds continuations whose wait is over. They run at the end of the step, so
// that they never see a component in the middle of an update.
type readyQueue []func()

func (q *readyQueue) push(fn func()) { *q = append(*q, fn) }

// run empties the queue, including continuations that are added meanwhile.
func (q *readyQueue) run() {
	for len(*q) > 0 {
		fn := (*q)[0]
		*q = (*q)[1:]
		fn()
	}
	*q = nil
}

// waiter is a continuation that waits for several events.
type waiter struct {
	pending int
	then    func()
}

// done counts one event. After the last, the continuation becomes ready.
func (w *waiter) done(ready *readyQueue) {
	w.pending--
	if w.pending == 0 {
		ready.push(w.then)
	}
}

// tokenSource issues increasing tokens, and tracks which of them belong to state reads
// that are still in use. Tokens double as a logical clock: see changeLog.
type tokenSource struct {
	last  Token
	reads map[Token]struct{} // reads whose results may still be used
	order []Token            // ascending; may contain reads that have ended
}

func (t *tokenSource) reset() { t.reads, t.order = map[Token]struct{}{}, nil }

func (t *tokenSource) next() Token {
	t.last++
	return t.last
}

// beginRead returns the token of a read that starts now.
func (t *tokenSource) beginRead() Token {
	token := t.next()
	t.reads[token] = struct{}{}
	t.order = append(t.order, token)
	return token
}

func (t *tokenSource) endRead(token Token) { delete(t.reads, token) }

// oldestRead returns the token of the oldest read in use, or last+1 if there is none.
func (t *tokenSource) oldestRead() Token {
	for len(t.order) > 0 {
		if _, ok := t.reads[t.order[0]]; ok {
			return t.order[0]
		}
		t.order = t.order[1:]
	}
	return t.last + 1
}

// anyReads reports whether any read is in use.
func (t *tokenSource) anyReads() bool { return t.oldestRead() <= t.last }

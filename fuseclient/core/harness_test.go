package core

import (
	"slices"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// harness drives a client event by event, for tests that check single effects.
type harness struct {
	t    *testing.T
	c    *Client
	now  Time
	out  []Effect // effects not yet taken
	last ReqID

	refusing bool // see contended
}

const testBlock = 16 << 10

func newHarness(t *testing.T, change ...func(*Config)) *harness {
	cfg := Config{
		Group: 1, Open: meta.Open{Nonce: [16]byte{9}, Capability: meta.Capability{Drive: 5}},
		BlockSize: testBlock, Inline: lazyInline, NewBlockID: testIDs(),
	}
	for _, f := range change {
		f(&cfg)
	}
	h := &harness{t: t, c: New(cfg), now: 1e9}
	h.step(Tick{})
	return h
}

// ready is newHarness with an open session.
func ready(t *testing.T, change ...func(*Config)) *harness {
	h := newHarness(t, change...)
	h.streamUp()
	h.welcome(77)
	h.out = nil
	return h
}

func (h *harness) step(ev Event) {
	h.t.Helper()
	h.out = append(h.out, h.c.Step(h.now, ev)...)
	if err := h.c.CheckInvariants(); err != nil {
		h.t.Fatal(err)
	}
	if h.refusing {
		h.refuseLeases()
	}
}

// contended is like ready, but the servers refuse every lease and invalidations
// complete at once.
func contended(t *testing.T) *harness {
	h := ready(t)
	h.refusing = true
	return h
}

func (h *harness) refuseLeases() {
	for i, e := range h.out {
		var next Event
		switch e := e.(type) {
		case Invalidate:
			next = Invalidated{Token: e.Token}
		case Send:
			if o, ok := e.Frame.(*meta.OpFrame); ok && o.Op.Kind() == meta.KindAcquire {
				next = FrameIn{Stream: e.Stream, Frame: &meta.Reply{ID: o.ID, Outcome: succeed(&meta.AcquireResult{})}}
			}
		}
		if next != nil {
			h.out = slices.Delete(h.out, i, i+1)
			h.step(next)
			return
		}
	}
}

func (h *harness) streamUp()   { h.step(StreamUp{Stream: h.c.ses.stream}) }
func (h *harness) streamDown() { h.step(StreamDown{Stream: h.c.ses.stream}) }
func (h *harness) frame(f meta.Frame) {
	h.t.Helper()
	h.step(FrameIn{Stream: h.c.ses.stream, Frame: f})
}
func (h *harness) advance(d Time) { h.now += d; h.step(Tick{}) }
func (h *harness) reply(id meta.OpID, r meta.Result) {
	h.t.Helper()
	h.frame(&meta.Reply{ID: id, Outcome: succeed(r)})
}
func (h *harness) replyErr(id meta.OpID, k errs.Kind) { h.frame(&meta.Reply{ID: id, Outcome: fail(k)}) }

func (h *harness) welcome(id meta.SessionID) {
	h.frame(&meta.Welcome{Session: id, Epoch: 4, Root: meta.Attr{Ino: 1}, TTLMillis: 15000})
}

func (h *harness) evict() {
	h.frame(&meta.Evicted{Err: errs.E("session", errs.Expired, "", nil)})
}

// request makes a request and returns its id.
func (h *harness) request(op any) ReqID {
	h.t.Helper()
	h.last++
	h.step(Request{ID: h.last, Op: op})
	return h.last
}

// take removes and returns the pending effects of type E. Effects of other
// types stay.
func take[E Effect](h *harness) (found []E) {
	var rest []Effect
	for _, e := range h.out {
		if x, ok := e.(E); ok {
			found = append(found, x)
		} else {
			rest = append(rest, e)
		}
	}
	h.out = rest
	return found
}

// frames removes all pending Send effects and returns the frames of type F.
func frames[F meta.Frame](h *harness) (found []F) {
	for _, s := range take[Send](h) {
		if f, ok := s.Frame.(F); ok {
			found = append(found, f)
		}
	}
	return found
}

// sentOps removes all pending Send effects and returns the operations.
func sentOps(h *harness) []*meta.OpFrame { return frames[*meta.OpFrame](h) }

// one fails the test unless there is exactly one.
func one[T any](h *harness, list []T, what string) T {
	h.t.Helper()
	if len(list) != 1 {
		h.t.Fatalf("%d of %s, want one: %+v", len(list), what, list)
	}
	return list[0]
}

func (h *harness) op() *meta.OpFrame {
	h.t.Helper()
	return one(h, sentOps(h), "operations")
}

func (h *harness) put() PutBlock {
	h.t.Helper()
	return one(h, take[PutBlock](h), "blocks")
}

func (h *harness) wantQuiet(what string) {
	h.t.Helper()
	if ops, answers := sentOps(h), take[Answer](h); len(ops)+len(answers) > 0 {
		h.t.Fatalf("%s: operations %+v, answers %+v, want none", what, ops, answers)
	}
}

// wantResult expects exactly one pending answer, without an error.
func (h *harness) wantResult(id ReqID) any {
	h.t.Helper()
	a := one(h, take[Answer](h), "answers")
	if a.ID != id || a.Err != nil {
		h.t.Fatalf("answer %+v, want a result for %d", a, id)
	}
	return a.Result
}

// wantErr expects exactly one pending answer, with an error of that kind.
func (h *harness) wantErr(id ReqID, k errs.Kind) {
	h.t.Helper()
	a := one(h, take[Answer](h), "answers")
	if a.ID != id || !errs.Is(a.Err, k) || a.Result != nil {
		h.t.Fatalf("answer %+v, want error %v for %d", a, k, id)
	}
}

func (h *harness) stored(p PutBlock, missing ...chunk.ServerID) {
	h.step(BlockStored{Token: p.Token, PG: 3, Epoch: 2, Acked: []chunk.ServerID{1, 2}, Missing: missing})
}

// write buffers n bytes at off and expects the answer at once.
func (h *harness) write(ino meta.Ino, off uint64, n int) meta.Attr {
	h.t.Helper()
	id := h.request(WriteFile{Ino: ino, Off: off, Data: pattern(off, n)})
	return h.wantResult(id).(*meta.AttrResult).Attr
}

// pattern returns bytes that depend on their offset.
func pattern(off uint64, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		p := off + uint64(i)
		b[i] = byte(p*7 + p>>8 + 1)
	}
	return b
}

func regular(ino meta.Ino, size, version uint64) meta.Attr {
	return meta.Attr{Ino: ino, Mode: meta.ModeRegular | 0o644, Nlink: 1, Size: size, Mtime: 1000, Ctime: 1000, DataVersion: version}
}

func attrOf(ino meta.Ino, size, version uint64) *meta.AttrResult {
	return &meta.AttrResult{Attr: regular(ino, size, version)}
}

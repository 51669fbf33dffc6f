//go:build linux

package sharedpages

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// busySession reads a file that writers keep latched. A direct read gets no lease, and any other read queues.
type busySession struct {
	Session
	turn   chan bool // ends the wait of a queued read, with or without a lease
	leased atomic.Bool
	queued atomic.Int32
}

func (s *busySession) Do(cancel <-chan struct{}, op any) core.Answer {
	read := op.(core.ReadFile)
	if !read.Direct {
		s.queued.Add(1)
		defer s.queued.Add(-1)
		select {
		case granted := <-s.turn:
			s.leased.Store(granted)
		case <-cancel:
		}
	}
	return core.Answer{Result: &core.FilePlan{Attr: meta.Attr{Ino: read.Ino, Nlink: 1}, Keep: s.leased.Load()}}
}

// pageFault is a READ of a live content file, and the kernel that keeps the READ's page locked until the answer.
type pageFault struct {
	Call
	ContentMount
	file          *contentFile
	sessions      [2]*busySession
	answered      chan struct{}
	plan          *core.FilePlan
	invalidations atomic.Int32
}

func (*pageFault) Blocks()                 {}
func (*pageFault) Cancel() <-chan struct{} { return nil }

func (p *pageFault) Answered(a *core.Answer, _ bool) {
	p.plan = a.Result.(*core.FilePlan)
	close(p.answered)
}

func (p *pageFault) Invalidate(_ []core.Inval, done func()) {
	p.invalidations.Add(1)
	go func() {
		<-p.answered
		done()
	}()
}

// startFault returns a READ that has waited for a long time.
func startFault(t *testing.T) *pageFault {
	p := &pageFault{answered: make(chan struct{})}
	pages := &Pages{mount: p}
	p.file = &contentFile{pages: pages, live: true}
	for i := range p.sessions {
		p.sessions[i] = &busySession{turn: make(chan bool)}
		m := &Sharer{pages: pages, session: p.sessions[i]}
		s := &share{Ino: 10, Live: true, sharer: m, file: p.file}
		m.shares, p.file.shares = map[meta.Ino]*share{s.Ino: s}, append(p.file.shares, s)
	}
	go p.file.serve(p, core.ReadFile{Len: 4096})
	p.wantWaiting(t)
	for i, s := range p.sessions {
		if n := s.queued.Load(); n != 1 {
			t.Fatalf("session %d has %d requests for a lease, want 1", i, n)
		}
	}
	return p
}

func (p *pageFault) wantWaiting(t *testing.T) {
	t.Helper()
	select {
	case <-p.answered:
		t.Fatal("the READ was answered, although no invalidation precedes the next write")
	case <-time.After(time.Minute):
	}
}

func (p *pageFault) wantAnswer(t *testing.T, keep bool) {
	t.Helper()
	select {
	case <-p.answered:
	case <-time.After(time.Minute):
		t.Fatal("the READ is not answered")
	}
	if p.plan.Keep != keep {
		t.Errorf("the pages are kept: %t, want %t", p.plan.Keep, keep)
	}
	synctest.Wait()
	for i, s := range p.sessions {
		if s.queued.Load() != 0 {
			t.Errorf("the request of session %d has outlived the READ", i)
		}
	}
}

func TestReadWaitsForALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startFault(t)
		p.sessions[1].turn <- true
		p.wantAnswer(t, true)
	})
}

func TestReadEndsWhenAllSessionsGiveUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startFault(t)
		p.sessions[0].turn <- false
		p.wantWaiting(t)
		p.sessions[1].turn <- false
		p.wantAnswer(t, false)
	})
}

// One session's request can be behind a writer that waits for the other session's recall.
func TestReadIsAnsweredDuringARecall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startFault(t)
		var beforeAck atomic.Int32
		go p.file.shares[0].sharer.Invalidate([]core.Inval{{Ino: 10}}, func() { beforeAck.Store(p.invalidations.Load()) })()
		p.wantAnswer(t, false)
		if n := beforeAck.Load(); n != 2 {
			t.Errorf("%d invalidations precede the Ack, want 2", n)
		}
	})
}

// No writer waits for an invalidation that the end of a share or a takeover causes.
func TestReadWaitsDuringOtherInvalidations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startFault(t)
		p.file.pages.mu.Lock()
		p.file.dropPages(func() {})
		p.file.pages.mu.Unlock()
		p.wantWaiting(t)
		p.sessions[0].turn <- true
		p.wantAnswer(t, true)
	})
}

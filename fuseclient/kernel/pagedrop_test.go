package kernel

import (
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/metaserver/meta"
)

// A drop that waits for two requests becomes due again if the second ends while
// it is being carried out for the first.
func TestDropDueTwice(t *testing.T) {
	l := newSequencer()
	a, b := &pageLocker{ino: 5, span: allPages}, &pageLocker{ino: 5, span: allPages}
	l.addLocker(a)
	l.addLocker(b)
	d := l.addDrop(5, pageSpan(0, 1))
	for _, ch := range []*pageLocker{a, b} {
		ch.drops = append(ch.drops, d)
	}
	if !l.makeDue(5, l.removeLocker(a)) {
		t.Fatal("no dropLoop is started for a due drop")
	}
	first := l.takeDue(5)
	l.makeDue(5, l.removeLocker(b)) // while the first is in progress
	l.finishDrops(first)
	l.finishDrops(l.takeDue(5))
	if due := l.takeDue(5); len(due) != 0 {
		t.Fatal("due a third time")
	}
	<-d.done
	if l.busy.Load() != 0 || len(l.files) != 0 {
		t.Fatalf("%d drops are counted, %d files remembered", l.busy.Load(), len(l.files))
	}
}

// While a read waits for its attributes, an invalidation has to leave the pages until a
// WRITE has ended. The read must wait for that drop, although the drop is newer.
func TestReadWaitsForLaterDrop(t *testing.T) {
	s := newFixture(t, nil)
	ino, fd := s.cachedFile("f", "old")
	c, got := s.m.conn, make([]byte, 3)
	<-s.fs.invalidate(nil, core.Inval{Ino: ino, Attr: true})
	s.fs.hang(anyOp[*meta.GetAttr]())
	read := s.start(func() error {
		_, err := unix.Pread(fd, got, 0)
		return err
	})
	<-s.fs.invalidate(s.changeDataOnly(ino, "new"), core.Inval{Ino: ino, Attr: true})
	write := &pageLocker{ino: ino, span: allPages}
	c.sequencer.addLocker(write)
	c.sequencer.deferLockedSpans(ino, []span{allPages}, true, nil)
	s.fs.releaseHeld()
	select {
	case <-c.sequencer.wakeChan(ino):
	case err := <-read:
		read <- err
	}
	c.scheduleDrops(ino, c.sequencer.removeLocker(write)...)
	must(t, <-read)
	if string(got) != "new" {
		t.Errorf("read %q, want new", got)
	}
	must(t, unix.Close(fd))
	s.end()
}

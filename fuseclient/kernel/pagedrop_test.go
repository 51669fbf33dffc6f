package kernel

import "testing"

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

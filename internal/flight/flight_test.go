package flight

import (
	"testing"
	"time"
)

// link is a bottleneck with an endless buffer.
type link struct {
	w           Window
	now, freeAt time.Duration
	acks        []time.Duration
	sent        uint64
}

// run sends for a minute. It returns the share of the rate that was used, and the longest queue of the second half.
func (l *link) run(bytesPerSecond int, delay time.Duration) (used float64, queue time.Duration) {
	total := 0
	for end := l.now + time.Minute; l.now < end; {
		for !l.w.IsFull() {
			size := l.w.FrameSize()
			l.sent, total = l.sent+1, total+size
			l.w.Sent(l.now, l.sent, size)
			l.freeAt = max(l.freeAt, l.now) + time.Duration(size)*time.Second/time.Duration(bytesPerSecond)
			l.acks = append(l.acks, l.freeAt+delay)
		}
		if l.now > end-time.Minute/2 {
			queue = max(queue, l.freeAt-l.now)
		}
		l.now, l.acks = max(l.now, l.acks[0]), l.acks[1:]
		l.w.Acked(l.now, l.sent-uint64(len(l.acks)))
	}
	return float64(total) / 60 / float64(bytesPerSecond), queue
}

func TestWindowFillsTheLinkButNotItsBuffer(t *testing.T) {
	for _, mbit := range []int{1, 2, 10, 100, 1000} {
		if used, queue := new(link).run(mbit*125000, 80*time.Millisecond); used < 0.98 || queue > 600*time.Millisecond {
			t.Errorf("%d Mbit/s: used %.2f of the rate, with a queue of %v", mbit, used, queue)
		}
	}
}

func TestWindowFollowsAChangedLink(t *testing.T) {
	var l link
	l.run(12e6, 10*time.Millisecond)
	if _, queue := l.run(250e3, 10*time.Millisecond); queue > 600*time.Millisecond {
		t.Errorf("after the rate has fallen, the queue is %v", queue)
	}
	if used, _ := l.run(1e6, 700*time.Millisecond); used < 0.8 {
		t.Errorf("after the delay has grown, %.2f of the rate is used", used)
	}
}

package fusetransport

import "testing"

func TestSpinGateBacksOff(t *testing.T) {
	var g spinGate
	polls := func(turns int, found bool) (n int) {
		for range turns {
			if g.enter() {
				n++
				g.leave(found)
			}
		}
		return n
	}
	if n := polls(10*maxSpinSkips, false); n > 20 {
		t.Errorf("%d polls that found nothing", n)
	}
	if n := polls(10*maxSpinSkips, true); n < 9*maxSpinSkips && maxSpinners > 0 {
		t.Errorf("only %d polls once they succeed", n)
	}
}

func TestSoloWithSeveralThreads(t *testing.T) {
	for _, anyThread := range []bool{false, true} {
		s := solo{anyThread: anyThread}
		for i := range uint32(2 * soloAfter) {
			s.note(1+i%4, true)
		}
		if s.active() != anyThread {
			t.Errorf("anyThread is %v, active is %v", anyThread, s.active())
		}
		s.note(1, false)
		if s.active() {
			t.Errorf("anyThread is %v: active after a large request", anyThread)
		}
	}
}

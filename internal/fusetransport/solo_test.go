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

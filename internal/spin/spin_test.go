package spin

import "testing"

func TestSpinGateBacksOff(t *testing.T) {
	var g Gate
	polls := func(turns int, found bool) (n int) {
		for range turns {
			if g.Enter() {
				n++
				g.Leave(found)
			}
		}
		return n
	}
	if n := polls(10*maxSkips, false); n > 20 {
		t.Errorf("%d polls that found nothing", n)
	}
	if n := polls(10*maxSkips, true); n < 9*maxSkips && maxSpinners > 0 {
		t.Errorf("only %d polls once they succeed", n)
	}
}

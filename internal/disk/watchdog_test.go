package disk

import "testing"

func TestWatchdogJudgesEachWrite(t *testing.T) {
	const limit = int(HangTime / watchInterval)
	w := new(Watchdog)
	end := w.Begin()
	for range 3 * limit { // a busy disk always has a write in flight
		next := w.Begin()
		end()
		end = next
		if w.check() {
			t.Fatal("a disk that completes its writes counts as hung")
		}
	}
	for checks := 2; checks <= limit; checks++ {
		w.Begin()() // other writes that succeed do not hide it
		if hung := w.check(); hung != (checks == limit) {
			t.Fatalf("after %d checks: hung: %v", checks, hung)
		}
	}
	end()
	if w.check() {
		t.Error("the disk stays hung after the write has returned")
	}
}

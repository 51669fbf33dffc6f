package fusetransport

import "testing"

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

package core

import (
	"fmt"
	"testing"

	"agentdrive/metaserver/meta"
)

// Busy sessions share the budget. Those of earlier releases count, but get no window.
func TestBusySessionsShareTheLogBudget(t *testing.T) {
	w, d, _ := two(t, "")
	w.open(3)
	w.useTimeSlices(true, 1, 3)
	own := map[StreamID]meta.Ino{}
	for st := StreamID(1); st <= 3; st++ {
		own[st] = made(t, w.call(st, 1, mkdirIn(d, fmt.Sprint(st))))
		w.frame(st, &meta.Release{Leases: []meta.Grant{{Ino: d}}})
	}
	// log sends n records, and expects these windows before their acknowledgement.
	log := func(st StreamID, n int, windows ...uint32) {
		t.Helper()
		f := &meta.Log{First: w.s.sessions.byID[w.ids[st]].LastLogSeq + 1}
		for range n {
			f.Records = append(f.Records, meta.LogRecord{Now: 5, Op: &meta.SetAttr{Ino: own[st]}})
		}
		w.frame(st, f)
		for _, want := range windows {
			if got := take[*meta.LogWindow](w, st).Records; got != want {
				t.Fatalf("a window of %d records, want %d", got, want)
			}
		}
		take[*meta.LogAck](w, st)
		w.nothing(st)
	}
	const busy = defaultLogBudget / maxShares
	log(1, busy)
	log(2, busy)
	log(3, busy-1)
	log(3, busy, defaultLogBudget/3)
	log(3, busy)
	log(2, busy)
	log(1, 1, defaultLogBudget/3)
	w.later(2 * w.s.logs.flow.busyWindow())
	log(3, busy, 0)
}

package tenants

import (
	"testing"
	"time"

	"agentdrive/metaserver/meta"
)

func TestSlowAppendsPaceAFlood(t *testing.T) {
	for name, c := range map[string]struct {
		appends, microsEach uint32
		untrusted, paced    bool
	}{
		"slow appends":       {10, 4000, false, true},
		"usual appends":      {10, 1000, false, false},
		"a flood of appends": {1, 40000, false, false},
		"an untrusted mount": {10, 4000, true, false},
	} {
		w := newWorld()
		victim, flood := w.mount(1, 0), w.mount(2, 0)
		w.mounts[victim.id].Untrusted = c.untrusted
		syncFor := func(microsEach uint32) {
			for range 20 {
				w.receive(victim, &meta.Syncs{Appends: c.appends, Micros: c.appends * microsEach})
				w.log(victim, 20)
				w.run(50 * time.Millisecond)
			}
		}
		syncFor(1000)
		flood.depth = 1000
		syncFor(c.microsEach)
		if paced := w.mounts[flood.id].yields; paced != c.paced || w.mounts[victim.id].yields {
			t.Errorf("%s: the flood is paced: %t, the victim: %t", name, paced, w.mounts[victim.id].yields)
		}
	}
}

func TestAppendsThatOutlastAPeriodPaceAFlood(t *testing.T) {
	w := newWorld()
	victim, flood := w.mount(1, 0), w.mount(2, 0)
	syncFor := func(each time.Duration) {
		for range 20 {
			w.run(each + 10*time.Millisecond)
			w.receive(victim, &meta.Syncs{Appends: 1, Micros: uint32(each.Microseconds())})
			w.log(victim, 2)
		}
	}
	syncFor(time.Millisecond)
	w.run(time.Second)
	flood.depth = 1000
	syncFor(3 * period / 2)
	if !w.mounts[flood.id].yields {
		t.Error("the flood is not paced")
	}
}

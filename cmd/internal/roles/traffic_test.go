package roles

import (
	"fmt"
	"testing"
	"time"

	"agentdrive/internal/obs"
)

func TestDriveTrafficDropsIdleSeries(t *testing.T) {
	reg, now := obs.NewRegistry(), time.Now()
	traffic := newDriveTraffic(reg)
	traffic.now = func() time.Time { return now }
	expect := func(want string) {
		t.Helper()
		got := ""
		for _, s := range reg.Snapshot() {
			got += fmt.Sprint(s.Labels, s.Value, ";")
		}
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	traffic.add(0, "read", 1)
	traffic.add(7, "write", 10)
	traffic.add(7, "write", 5)
	expect("[{drive 7} {op write}] 15;")
	now = now.Add(trafficIdle + time.Second)
	traffic.add(8, "read", 3)
	expect("[{drive 8} {op read}] 3;")
	traffic.add(7, "write", 2)
	expect("[{drive 7} {op write}] 2;[{drive 8} {op read}] 3;")
}

package roles

import (
	"strconv"
	"sync"
	"time"

	"agentdrive/internal/obs"
)

// trafficIdle is how long the series of an idle drive are kept.
const trafficIdle = 10 * time.Minute

// driveTraffic counts the block data that a chunk server exchanges with mounts.
type driveTraffic struct {
	reg *obs.Registry
	now func() time.Time

	mu     sync.Mutex // guards the fields below
	series map[trafficKey]*trafficSeries
	pruned time.Time
}

type trafficKey struct {
	drive uint64
	op    string
}

type trafficSeries struct {
	bytes *obs.Counter
	used  time.Time
}

func (k trafficKey) labels() []obs.Label {
	return []obs.Label{{Key: "drive", Value: strconv.FormatUint(k.drive, 10)}, {Key: "op", Value: k.op}}
}

func newDriveTraffic(reg *obs.Registry) *driveTraffic {
	return &driveTraffic{reg: reg, now: time.Now, series: map[trafficKey]*trafficSeries{}}
}

func (t *driveTraffic) add(drive uint64, op string, bytes int) {
	if drive == 0 { // repair and compaction
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	key, now := trafficKey{drive, op}, t.now()
	s := t.series[key]
	if s == nil {
		s = &trafficSeries{bytes: t.reg.Counter("agentdrive_drive_bytes_total",
			"Block data that mounts and volumes read and wrote, by drive ID; a series is dropped after 10 idle minutes", key.labels()...)}
		t.series[key] = s
	}
	s.used = now
	s.bytes.Add(uint64(bytes))
	if now.Sub(t.pruned) < time.Minute {
		return
	}
	t.pruned = now
	for key, s := range t.series {
		if now.Sub(s.used) > trafficIdle {
			t.reg.Remove(s.bytes)
			delete(t.series, key)
		}
	}
}

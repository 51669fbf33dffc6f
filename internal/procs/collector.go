package procs

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

// A busy mount lives on a few MiB, but makes tens of KiB of garbage for each small file. To collect
// that whenever the heap has doubled takes an eighth of its time. But a hundred quiet mounts that
// wait for 40 MiB of garbage each take gigabytes. So the heap may grow by the garbage of one second.
const (
	// minGrowth, in percent, is below Go's 100 because a large heap is all records of inodes,
	// which would take twice their size.
	minGrowth   = 50
	maxHeadroom = 40 << 20
)

// PaceCollector adapts the garbage collector to a process that serves mounts, unless GOGC is set.
var PaceCollector = sync.OnceFunc(func() {
	if os.Getenv("GOGC") == "" {
		(&pacer{percent: 100, at: started}).awaitCollection()
	}
})

type pacer struct {
	percent   int
	at        time.Time // of the last collection
	allocated uint64    // until then
}

func (p *pacer) afterCollection() {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(samples)
	live, allocated := samples[0].Value.Uint64(), samples[1].Value.Uint64()
	percent := growthPercent(live, float64(allocated-p.allocated)/max(time.Since(p.at).Seconds(), 1e-3))
	if percent != p.percent {
		debug.SetGCPercent(percent)
	}
	*p = pacer{percent, time.Now(), allocated}
	p.awaitCollection()
}

// awaitCollection makes garbage that is too large to share its memory with other objects.
func (p *pacer) awaitCollection() { runtime.AddCleanup(new([32]byte), (*pacer).afterCollection, p) }

// growthPercent returns a value for GOGC. The runtime also applies it to a smallest heap of 4 MiB.
func growthPercent(live uint64, bytesPerSecond float64) int {
	return minGrowth + int(100*min(bytesPerSecond, maxHeadroom)/float64(max(live, 4<<20)))
}

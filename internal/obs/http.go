package obs

import (
	"net/http"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Handler serves the registry at /metrics in Prometheus' text format. Anything
// else is a 404 that names the path.
func (r *Registry) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", scrapeHandler(r.prom))
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "metrics are at /metrics", http.StatusNotFound)
	})
	return mux
}

func scrapeHandler(g prometheus.Gatherer) http.Handler {
	return promhttp.HandlerFor(g, promhttp.HandlerOpts{})
}

// RegisterProcess registers the version and the Go runtime and process metrics.
// The agentdrive_process gauges repeat standard ones under their released names.
func (r *Registry) RegisterProcess(role, version string) {
	r.Gauge("agentdrive_build_info", "Always 1; the labels give the role and version", Label{"role", role}, Label{"version", version}).Set(1)
	r.replace(collectors.NewGoCollector())
	r.replace(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	start := time.Now()
	r.GaugeFunc("agentdrive_process_uptime_seconds", "Time since the process started", func() float64 { return time.Since(start).Seconds() })
	r.GaugeFunc("agentdrive_process_goroutines", "Number of goroutines", func() float64 { return float64(runtime.NumGoroutine()) })
	r.GaugeFunc("agentdrive_process_resident_bytes", "Resident memory", residentBytes)
	r.GaugeFunc("agentdrive_process_open_files", "Open file descriptors", openFiles)
	r.GaugeFunc("agentdrive_process_heap_bytes", "Bytes of allocated heap objects", func() float64 {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	})
}

// residentBytes reads the second field of statm, in pages; 0 when the system
// does not tell.
func residentBytes() float64 {
	b, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return 0
	}
	f := strings.Fields(string(b))
	if len(f) < 2 {
		return 0
	}
	pages, err := strconv.ParseFloat(f[1], 64)
	if err != nil {
		return 0
	}
	return pages * float64(os.Getpagesize())
}

func openFiles() float64 {
	list, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return 0
	}
	return float64(len(list))
}

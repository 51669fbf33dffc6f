package roles

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"net/http"
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/chunkserver/engine"
	"agentdrive/internal/disk"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

// serveMetrics answers GET /metrics on ln until stop is called; stop waits.
func serveMetrics(reg *obs.Registry, ln net.Listener, log *slog.Logger) (stop func()) {
	srv := &http.Server{Handler: reg.Handler(), ReadHeaderTimeout: 5 * time.Second, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug)}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := srv.Serve(ln); !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
			log.Error("metrics server failed", "err", err)
		}
	}()
	return func() {
		if err := srv.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			log.Warn("closing the metrics listener", "err", err)
		}
		<-done
	}
}

// listenMetrics opens a port of its own for metrics.
func listenMetrics(addr string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, errs.E("metrics.listen", errs.Unavailable, addr, err).
			WithHint("choose a free address with --metrics HOST:PORT")
	}
	return ln, nil
}

// diskObserver makes histograms of disk calls.
func diskObserver(reg *obs.Registry) func(disk.Call, int, time.Duration) {
	type pair struct {
		seconds *obs.Histogram
		bytes   *obs.Counter
	}
	calls := map[disk.Call]pair{}
	for _, c := range []disk.Call{disk.CallRead, disk.CallWrite, disk.CallSync, disk.CallSyncDir} {
		l := obs.Label{Key: "call", Value: string(c)}
		calls[c] = pair{
			reg.Histogram("agentdrive_disk_seconds", "Latency of disk operations", obs.LatencyBounds(), l),
			reg.Counter("agentdrive_disk_bytes_total", "Bytes read from and written to the disk", l),
		}
	}
	return func(c disk.Call, n int, took time.Duration) {
		calls[c].seconds.ObserveDuration(took)
		calls[c].bytes.Add(uint64(max(n, 0)))
	}
}

// registerStore shows what a chunk server holds.
func registerStore(reg *obs.Registry, store *engine.Store, watchdog *disk.Watchdog) {
	gauge := func(name, help string, read func(chunk.Status) float64) {
		reg.GaugeFunc(name, help, func() float64 {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			st, err := store.Status(ctx)
			if err != nil {
				return math.NaN() // not known
			}
			return read(st)
		})
	}
	gauge("agentdrive_store_blocks", "Blocks stored", func(s chunk.Status) float64 { return float64(s.Blocks) })
	gauge("agentdrive_store_live_bytes", "Total size of stored blocks, after compression", func(s chunk.Status) float64 { return float64(s.Live) })
	gauge("agentdrive_store_saved_bytes", "Bytes by which compression has shrunk the stored blocks", func(s chunk.Status) float64 { return float64(s.Saved) })
	gauge("agentdrive_store_used_bytes", "Bytes of segments on disk", func(s chunk.Status) float64 { return float64(s.Used) })
	gauge("agentdrive_store_free_bytes", "Space available for new blocks", func(s chunk.Status) float64 { return float64(s.Free) })
	gauge("agentdrive_store_full", "1 if the store is full and rejects new blocks", func(s chunk.Status) float64 {
		if s.ReadOnly {
			return 1
		}
		return 0
	})
	reg.GaugeFunc("agentdrive_store_disk_hung", "1 if a write to the data directory has not returned for 4 s", func() float64 {
		if watchdog.Hung() {
			return 1
		}
		return 0
	})
}

// countRefusals returns the function that counts the reads which users' buckets refuse.
func countRefusals(reg *obs.Registry) func(location, code string) {
	return func(location, code string) {
		reg.Counter("agentdrive_bucket_refusals_total", "Reads of imported files that failed because the bucket refused them, by location and error code",
			obs.Label{Key: "bucket", Value: location}, obs.Label{Key: "error", Value: code}).Add(1)
	}
}

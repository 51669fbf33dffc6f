// Package telemetry records the requests through the gateway, receives OTLP traces
// and logs, and sends both on to collectors. Its data is on the local disk, within
// a size limit; none of it is in Raft.
package telemetry

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/outbound"
	"agentdrive/internal/obs"
	"agentdrive/internal/retry"
)

const (
	defaultLimit = 256 << 20
	maxPending   = 16 << 20
)

// Config configures a Service.
type Config struct {
	Dir       string
	Limit     int64 // bytes in Dir; 0 means 256 MiB
	Who       api.Authenticator
	Transport http.RoundTripper
	Log       *slog.Logger
	Metrics   *obs.Registry
	// Collectors lists the connections of type Collector in all workspaces.
	Collectors func(ctx context.Context) ([]outbound.Connection, error)
}

// Service is the telemetry of one process.
type Service struct {
	Config
	store                   *store
	decoders                chan struct{}
	dropped, exportFailures *obs.Counter
	failing                 atomic.Bool
	flushing                sync.Mutex   // lets a query wait for a flush in progress
	moving                  sync.RWMutex // lets a query see each tally exactly once

	mu          sync.Mutex // guards the rest; requests take it, so it is never held during I/O
	pending     map[streamKey][]byte
	pendingSize int
	tallies     map[tallyKey]*tally
	exporters   map[string]*exporter // by position file; replaced, never changed
}

// New opens the store.
func New(c Config) (*Service, error) {
	st, err := openStore(c.Dir, cmp.Or(c.Limit, defaultLimit))
	return &Service{
		Config: c, store: st, decoders: make(chan struct{}, 2), pending: map[streamKey][]byte{}, tallies: map[tallyKey]*tally{},
		dropped:        c.Metrics.Counter("agentdrive_telemetry_dropped_total", "Spans, log records and minutes of metrics that could not be stored"),
		exportFailures: c.Metrics.Counter("agentdrive_telemetry_export_failures_total", "Failed requests to OpenTelemetry collectors"),
	}, err
}

// Routes implements api.Service.
func (s *Service) Routes() []api.Route {
	common := []api.Param{
		{Name: "resourceType", Doc: "Only this kind of workload", Enum: []string{"agents", "functions", "models", "jobs", "sandboxes", "external"}},
		{Name: "workloadId", Doc: "Only workloads with this name"},
		{Name: "start", Doc: "Earliest time, such as 2026-01-02T15:04:05Z"},
		{Name: "end", Doc: "Latest time"},
	}
	list := append(slices.Clip(common), api.Param{Name: "limit", Doc: "Maximum number of results, up to 1000; the default is 100", Integer: true})
	return []api.Route{
		{
			Method: http.MethodGet, Path: "/observability/metrics", ID: "GetMetrics",
			Doc:   "Get requests, latency and tokens for each workload; by default of the last hour.",
			Query: common, Reply: Metrics{}, Do: s.metrics,
		},
		{
			Method: http.MethodGet, Path: "/observability/traces", ID: "ListTraces",
			Doc: "List traces, newest first.", Query: list, Reply: Trace{}, Paged: api.BareArray, Do: s.listTraces,
		},
		{
			Method: http.MethodGet, Path: "/observability/traces/{traceId}", ID: "GetTrace",
			Doc: "Get the spans and log records of a trace.", Reply: Trace{}, Do: s.getTrace,
		},
		{Method: http.MethodGet, Path: "/observability/log-records", ID: "ListLogRecords",
			Doc: "List request logs and OTLP log records, newest first.", Reply: LogRecord{}, Paged: api.BareArray, Do: s.listLogs,
			Query: append(slices.Clip(list), api.Param{Name: "traceId", Doc: "Only of this trace"},
				api.Param{Name: "search", Doc: "Only messages that contain this text"})},
		{
			Method: http.MethodGet, Path: "/observability/exports", ID: "ListExports",
			Doc: "Get the state of the exports to collectors.", Access: api.Admin, Reply: Export{}, Paged: api.BareArray, Do: s.listExports,
		},
	}
}

// enqueue never waits for the disk; it drops a record if the disk cannot keep up.
func (s *Service) enqueue(key streamKey, line []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pendingSize+len(line) > maxPending {
		s.dropped.Inc()
		return
	}
	s.pending[key], s.pendingSize = append(s.pending[key], line...), s.pendingSize+len(line)
}

func (s *Service) flush() {
	s.flushing.Lock()
	defer s.flushing.Unlock()
	s.mu.Lock()
	pending := s.pending
	s.pending, s.pendingSize = map[streamKey][]byte{}, 0
	s.mu.Unlock()
	for key, lines := range pending {
		_ = s.write(key, lines) // logged and counted there
	}
}

func (s *Service) write(key streamKey, lines []byte) error {
	err := s.store.append(key, lines)
	if err != nil {
		s.dropped.Add(uint64(bytes.Count(lines, []byte{'\n'})))
	}
	if wasFailing := s.failing.Swap(err != nil); err != nil && !wasFailing {
		s.Log.Error("cannot store telemetry", "err", err)
	}
	return err
}

// Run writes and exports until ctx ends, and then stores what is in memory. Every
// process that serves requests must run it.
func (s *Service) Run(ctx context.Context) {
	var work sync.WaitGroup
	every := func(interval time.Duration, do func()) {
		for retry.Sleep(ctx, interval) == nil {
			do()
		}
	}
	work.Go(func() { every(exportInterval, func() { s.export(ctx, &work) }) })
	every(time.Second, func() {
		s.flush()
		s.storeTallies(time.Now().Truncate(time.Minute))
	})
	work.Wait()
	s.flush()
	s.storeTallies(time.Now().Add(time.Hour))
}

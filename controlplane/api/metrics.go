package api

import (
	"net/http"
	"time"

	"agentdrive/internal/obs"
)

// serveMetrics answers administrators only: everybody who has a sandbox reaches
// this address, and the numbers are of all workspaces.
func (s *Server) serveMetrics(w http.ResponseWriter, r *http.Request) {
	if err := s.identify(&Request{HTTP: r}, Route{Access: Admin}); err != nil {
		problemOf(err).write(w)
		return
	}
	if r.URL.Path == "/metrics" {
		s.Metrics.Handler().ServeHTTP(w, r)
		return
	}
	samples, err := s.Mounts(r.Context())
	if err != nil {
		problemOf(err).write(w)
		return
	}
	obs.SnapshotHandler(samples).ServeHTTP(w, r)
}

// endpointMetrics count the requests of one endpoint.
type endpointMetrics struct {
	ok, refused, failed *obs.Counter
	took                *obs.Histogram
}

func newEndpointMetrics(r *obs.Registry, id string) endpointMetrics {
	count := func(outcome string) *obs.Counter {
		return r.Counter("agentdrive_api_requests_total", "Requests by operation and outcome: ok, refused (4xx), failed (5xx)",
			obs.Label{Key: "operation", Value: id}, obs.Label{Key: "outcome", Value: outcome})
	}
	return endpointMetrics{
		ok: count("ok"), refused: count("refused"), failed: count("failed"),
		took: r.Histogram("agentdrive_api_request_seconds", "API request latency", obs.LatencyBounds(),
			obs.Label{Key: "operation", Value: id}),
	}
}

func (m endpointMetrics) done(status int, took time.Duration) {
	switch {
	case status >= 500:
		m.failed.Inc()
	case status >= 400:
		m.refused.Inc()
	default:
		m.ok.Inc()
	}
	m.took.ObserveDuration(took)
}

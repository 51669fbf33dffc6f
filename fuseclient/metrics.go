package fuseclient

import (
	"sync"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/obs"
	"agentdrive/metaserver/meta"
)

// Meter exports the combined metrics of the sessions that share it. Safe for
// concurrent use. A nil Meter does nothing.
type Meter struct {
	recallTime, batch, appendTime *obs.Histogram

	mu       sync.Mutex // guards the fields below; taken before the runners' locks
	sessions map[*runner]bool
	ended    core.Stats // counters of sessions that are closed
	at       time.Time
	last     core.Stats
}

// statsAge is how long a Meter reuses its sums, so that one scan serves all
// metrics of a snapshot. It is shorter than any program takes to run, so
// snapshots from before and after a program show what it did.
const statsAge = 5 * time.Millisecond

// NewMeter registers the metrics of sessions.
func NewMeter(reg *obs.Registry) *Meter {
	m := &Meter{
		sessions:   map[*runner]bool{},
		recallTime: reg.Histogram("agentdrive_client_hand_over_seconds", "Time from receiving a lease recall to acknowledging it", obs.LatencyBounds()),
		appendTime: reg.Histogram("agentdrive_client_write_log_append_seconds", "Time of the appends that make a sync durable without the leader", obs.LatencyBounds()),
		batch: reg.Histogram("agentdrive_client_log_batch_records",
			"Delegated operations sent to the servers in one frame", []float64{1, 2, 4, 8, 16, 32, 64, 128, 256, 512}),
	}
	counter := func(name, help string, read func(*core.Stats) uint64) {
		reg.CounterFunc(name, help, func() float64 { return float64(read(m.currentStats())) })
	}
	gauge := func(name, help string, read func(*core.Stats) int, labels ...obs.Label) {
		reg.GaugeFunc(name, help, func() float64 { return float64(read(m.currentStats())) }, labels...)
	}
	counter("agentdrive_client_local_total", "Requests served without contacting a server", func(s *core.Stats) uint64 { return s.Local })
	counter("agentdrive_client_waits_total", "Server round trips that requests waited for", func(s *core.Stats) uint64 { return s.Waits })
	counter("agentdrive_client_recalls_total", "Recalls received", func(s *core.Stats) uint64 { return s.Recalls })
	counter("agentdrive_client_lost_total",
		"Delegated operations, and files with unpublished data, that were lost with their session",
		func(s *core.Stats) uint64 { return s.Lost })
	gauge("agentdrive_client_leases", "Leases held", func(s *core.Stats) int { return s.ReadLeases }, obs.Label{Key: "kind", Value: "read"})
	gauge("agentdrive_client_leases", "Leases held", func(s *core.Stats) int { return s.WriteLeases }, obs.Label{Key: "kind", Value: "write"})
	gauge("agentdrive_client_nodes", "Inodes in the client cache", func(s *core.Stats) int { return s.Nodes })
	gauge("agentdrive_client_pins", "Inodes pinned on the servers by a kernel reference, a lease or buffered writes",
		func(s *core.Stats) int { return s.Pins })
	gauge("agentdrive_client_referenced", "Inodes that the kernel references", func(s *core.Stats) int { return s.Referenced })
	gauge("agentdrive_client_log_records", "Delegated operations that are not durable yet", func(s *core.Stats) int { return s.LogRecords })
	gauge("agentdrive_client_log_bytes", "Size of delegated operations that are not durable yet", func(s *core.Stats) int { return s.LogBytes })
	gauge("agentdrive_client_dirty_bytes", "Memory used by buffered writes", func(s *core.Stats) int { return s.Dirty })
	gauge("agentdrive_client_unpublished_bytes", "Bytes written but not yet committed on the servers", func(s *core.Stats) int { return s.UnpublishedBytes })
	gauge("agentdrive_client_in_flight", "Operations waiting for a server reply", func(s *core.Stats) int { return s.InFlight })
	return m
}

// currentStats returns the sum over all sessions, at most statsAge old.
func (m *Meter) currentStats() *core.Stats {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.at) > statsAge {
		sum := m.ended
		for r := range m.sessions {
			sum.Add(r.stats())
		}
		m.last, m.at = sum, time.Now()
	}
	s := m.last
	return &s
}

func (m *Meter) add(r *runner) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sessions[r] = true
}

// remove forgets a session but keeps its counters.
func (m *Meter) remove(r *runner) {
	if m == nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.sessions[r] {
		delete(m.sessions, r)
		s := r.stats()
		m.ended.Add(core.Stats{Local: s.Local, Waits: s.Waits, Recalls: s.Recalls})
	}
}

func (m *Meter) observeRecall(took core.Time) {
	if m != nil {
		m.recallTime.ObserveDuration(time.Duration(took))
	}
}

func (m *Meter) observeLogFrame(f *meta.Log) {
	if m != nil {
		m.batch.Observe(float64(len(f.Records)))
	}
}

func (m *Meter) observeAppend(began time.Time) {
	if m != nil {
		m.appendTime.ObserveDuration(time.Since(began))
	}
}

package server

import (
	"fmt"
	"strconv"
	"time"

	"agentdrive/internal/obs"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/internal/tenants"
	"agentdrive/metaserver/meta"
)

// metrics are the instruments of one group; nil measures nothing. Only the
// goroutine that steps the core uses it.
type metrics struct {
	handOver *obs.Histogram
	counters []counted
	leases   *obs.Gauge
	blankets *obs.Gauge
	pending  *obs.Gauge
	sessions *obs.Gauge

	last core.Stats
	at   int64 // monotonic nanoseconds of the last publication
}

// counted is a counter with its place in the core's statistics.
type counted struct {
	to   *obs.Counter
	read func(*core.Stats) uint64
}

// metricsEvery is how often the core's counters are copied.
const metricsEvery = int64(250 * time.Millisecond)

func newMetrics(r *obs.Registry, group uint32) *metrics {
	if r == nil {
		return nil
	}
	g := obs.Label{Key: "group", Value: strconv.FormatUint(uint64(group), 10)}
	m := &metrics{
		handOver: r.Histogram("agentdrive_meta_handover_seconds", "Time from sending a lease recall until it completes", obs.LatencyBounds(), g),
		leases:   r.Gauge("agentdrive_meta_leases", "Leases held by sessions", g),
		blankets: r.Gauge("agentdrive_meta_blanket_leases", "Mounts that have one lease for all files that they read", g),
		pending:  r.Gauge("agentdrive_meta_recalls_pending", "Lease recalls that have not completed", g),
		sessions: r.Gauge("agentdrive_meta_sessions", "Open sessions", g),
	}
	add := func(name, help string, read func(*core.Stats) uint64, labels ...obs.Label) {
		m.counters = append(m.counters, counted{r.Counter(name, help, append(labels, g)...), read})
	}
	for kind, word := range []string{"none", "read", "write"} {
		add("agentdrive_meta_grants_total", "Inodes returned in replies, by the lease granted",
			func(s *core.Stats) uint64 { return s.Grants[kind] }, obs.Label{Key: "kind", Value: word})
	}
	for mode, word := range map[meta.RecallMode]string{
		meta.RecallQuery: "query", meta.RecallDowngrade: "downgrade", meta.RecallRelease: "release",
		meta.RecallNames: "names", meta.RecallAttr: "attr", meta.RecallDrain: "drain",
	} {
		add("agentdrive_meta_recalls_total", "Recalled leases by mode",
			func(s *core.Stats) uint64 { return s.Recalls[mode] }, obs.Label{Key: "mode", Value: word})
	}
	add("agentdrive_meta_evictions_total", "Sessions evicted for ignoring a recall or using a lease that they do not hold",
		func(s *core.Stats) uint64 { return s.Evictions })
	add("agentdrive_meta_leases_crowded_total", "Read leases recalled from sessions over the lease limit", func(s *core.Stats) uint64 { return s.Crowded })
	add("agentdrive_meta_standstills_total",
		"Leader process pauses longer than 1/15 of the session TTL; paused time does not count toward session expiry",
		func(s *core.Stats) uint64 { return s.Standstills })
	add("agentdrive_meta_contended_total", "Inodes that became contended", func(s *core.Stats) uint64 { return s.Contended })
	add("agentdrive_meta_gate_waits_total", "Operations that waited for another one on the same inode or name",
		func(s *core.Stats) uint64 { return s.GateWaits })
	add("agentdrive_meta_acquires_total", "Lease acquisition requests received", func(s *core.Stats) uint64 { return s.Acquires })
	add("agentdrive_meta_acquires_refused_total", "Requested leases that were not granted", func(s *core.Stats) uint64 { return s.Refused })
	add("agentdrive_meta_lock_waits_total", "Lock requests that had to wait", func(s *core.Stats) uint64 { return s.LockWaits })
	return m
}

// publish copies the core's counters, now and then.
func (m *metrics) publish(c *core.Server, now int64) {
	if m == nil || now-m.at < metricsEvery {
		return
	}
	st := c.Stats()
	for i := range m.counters {
		m.counters[i].to.Add(m.counters[i].read(&st) - m.counters[i].read(&m.last))
	}
	m.leases.Set(int64(st.Holders))
	m.blankets.Set(int64(st.Blankets))
	m.pending.Set(int64(st.Pending))
	m.sessions.Set(int64(st.Sessions))
	m.last, m.at = st, now
}

// handedOver notes how long a recall took.
func (m *metrics) handedOver(took core.Time) {
	if m != nil {
		m.handOver.ObserveDuration(time.Duration(took))
	}
}

// registerMetrics exports the scheduler's counters. Only a leader has any.
func (g *gate) registerMetrics(r *obs.Registry) {
	if r == nil {
		return
	}
	type reader = func(*tenants.Total) float64
	family := func(totals func(*tenants.Scheduler) []tenants.Total, keys ...string) func(name, help string, read reader) {
		return func(name, help string, read reader) {
			r.CounterSet(name, help, keys, func(emit func(float64, ...string)) {
				var list []tenants.Total
				g.with(func(s *tenants.Scheduler) { list = totals(s) })
				for _, t := range list {
					emit(read(&t), []string{t.Drive, fmt.Sprint(uint64(t.Session)), t.Workload}[:len(keys)]...)
				}
			}, obs.Label{Key: "group", Value: fmt.Sprint(g.replica.id)})
		}
	}
	ops := func(t *tenants.Total) float64 { return float64(t.Ops) }
	seconds := func(t *tenants.Total) float64 { return t.Seconds }
	read := func(t *tenants.Total) float64 { return float64(t.Read) }
	written := func(t *tenants.Total) float64 { return float64(t.Written) }
	recalls := func(t *tenants.Total) float64 { return float64(t.Recalls) }

	drive := family((*tenants.Scheduler).DriveTotals, "drive_name")
	drive("agentdrive_drive_operations_total", "Metadata operations by drive_name", ops)
	drive("agentdrive_drive_operation_seconds_total", "Time of metadata operations at the leader, including delays, by drive_name", seconds)
	drive("agentdrive_drive_read_bytes_total", "File data read from the servers, by drive_name", read)
	drive("agentdrive_drive_written_bytes_total", "File data written, before replication, by drive_name", written)
	drive("agentdrive_drive_recalls_total", "Recalled leases by drive_name", recalls)

	mount := family((*tenants.Scheduler).MountTotals, "drive_name", "session", "workload")
	mount("agentdrive_session_operations_total", "Metadata operations of a mount, by drive_name, session and workload", ops)
	mount("agentdrive_session_operation_seconds_total", "Time of a mount's metadata operations at the leader, including delays", seconds)
	mount("agentdrive_session_read_bytes_total", "File data that a mount read from the servers", read)
	mount("agentdrive_session_written_bytes_total", "File data that a mount wrote, before replication", written)
	mount("agentdrive_session_recalls_total", "Leases recalled from a mount", recalls)
}

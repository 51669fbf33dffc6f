package server

import (
	"fmt"

	"agentdrive/internal/obs"
	"agentdrive/metaserver/internal/tenants"
)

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

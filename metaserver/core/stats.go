package core

// Stats describes the work of the lease protocol. The counters increase from the start of the
// process. The last three fields are gauges.
type Stats struct {
	Grants        [3]uint64 // by meta.LeaseKind; 0 counts leases that a reply could not grant
	Recalls       [7]uint64 // recalled items, by meta.RecallMode
	RecallsDone   uint64    // Recall frames that have completed
	RecallTime    Time      // their total time from sending to completion
	RecallLongest Time
	Crowded       uint64 // read leases recalled from sessions over Config.MaxLeases
	Evictions     uint64 // sessions ended for an unanswered recall, or an invalid claim or record
	Contended     uint64 // inodes that were denied leases, or write leases, for contention
	GateWaits     uint64 // waits for a latch
	Looks         uint64 // ReadTouched effects
	ReadRepeats   uint64 // reads that were executed after a recall
	Acquires      uint64
	LockWaits     uint64 // SetLock requests that were queued
	Standstills   uint64 // pauses of this process while it was the leader
	Refused       uint64 // leases that an Acquire wanted and did not get

	Sessions uint64 // open sessions
	Holders  uint64 // leases
	Blankets uint64 // sessions with the blanket lease
	Pending  uint64 // recalls that have not completed
}

// Stats returns the current counters and gauges.
func (s *Server) Stats() Stats {
	stats := s.stats
	stats.Sessions = uint64(len(s.sessions.all))
	for _, se := range s.sessions.all {
		stats.Holders += uint64(len(se.leases.inodes))
		if se.hasBlanket() {
			stats.Blankets++
		}
		stats.Pending += uint64(len(se.recalls.pending))
	}
	return stats
}

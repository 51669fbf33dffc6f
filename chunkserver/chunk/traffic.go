package chunk

import "time"

// Allowance is one chunk server's part of a drive's bandwidth limit. A read beyond it
// fails with errs.Again, and mounts of every release repeat it.
type Allowance struct {
	Drive  uint64
	Rate   uint64        // bytes per second
	Debt   time.Duration // until the next read; if negative, the time that is saved up
	Exempt []uint64      // sessions that may read anyway
}

// Reads is what a session has read from a chunk server since the previous report.
type Reads struct {
	Drive, Session uint64
	Bytes          uint64
	Charged        uint64 // the bytes that count against an Allowance
	Refused        bool   // a read was beyond the Allowance
}

package tenants

import (
	"time"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

// Block reads do not pass the leader. So each chunk server gets a part of a drive's bandwidth,
// and reports what was read. Whatever they served too much or too little together is in the
// drive's bucket, and so in their next allowances.

// maxParts is low enough for one server to deliver the whole rate from the saved-up time.
const maxParts = 4

// Allowances returns what each of the given number of chunk servers may serve. It also reports
// whether they need to be asked at all, and whether a limited drive is moving data.
func (s *Scheduler) Allowances(now time.Duration, servers int) (list []chunk.Allowance, needed, busy bool) {
	for id, limits := range s.limits {
		if limits.MaxBandwidth == 0 {
			continue
		}
		a := chunk.Allowance{Drive: uint64(id), Rate: max(limits.MaxBandwidth/uint64(min(max(servers, 1), maxParts)), 1), Debt: -limitBurst}
		if d := s.drives[id]; d != nil {
			a.Debt = d.bytes.Debt(now)
			busy = busy || len(d.mounts) > 0 && now < d.bytes.ReadyAt+3*limitBurst
			for _, m := range d.mounts {
				// A read holds locks on pages that the recall must invalidate. The mount's frames get their chance first.
				if len(m.recalls) > 0 && now >= m.recalls[0].at+s.grace*5/4 && m.exemptible(now) {
					a.Exempt = append(a.Exempt, uint64(m.Session))
				}
			}
		}
		list = append(list, a)
	}
	return list, len(list)+len(s.drives) > 0, busy
}

// CountReads takes in a chunk server's report.
func (s *Scheduler) CountReads(now time.Duration, reads []chunk.Reads) {
	for _, r := range reads {
		d := s.drives[meta.DriveID(r.Drive)]
		if d == nil {
			continue
		}
		d.bytes.Charge(now, r.Charged)
		d.countReads(now, r)
		if r.Refused {
			d.readsWaitUntil = now + limitBurst
		}
		trusted := false
		for _, m := range d.mounts {
			if m.Session == meta.SessionID(r.Session) {
				m.countReads(now, r)
				trusted = !m.Untrusted
			}
		}
		if !trusted && d.limits.MaxBandwidth > 0 {
			d.overdraw(now, meta.SessionID(r.Session), excess{bytes: float64(r.Bytes - r.Charged)})
		}
	}
}

func (u *usage) countReads(now time.Duration, r chunk.Reads) {
	u.total.Read += r.Bytes
	if r.Refused {
		u.limitedUntil = max(u.limitedUntil, now)
	}
}

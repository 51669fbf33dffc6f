package core

import "agentdrive/metaserver/meta"

// onAskLocks reports all locks of this mount, including those that it has granted locally.
func (fl *fileLocks) onAskLocks(f *meta.AskLocks) {
	report := &meta.LockReport{ID: f.ID}
	for e := range fl.table.All() {
		list := &report.Held
		if e.Waiting {
			list = &report.Waiting
		}
		if len(*list) < meta.MaxReportedLocks {
			*list = append(*list, asRequested(e.Lock))
		}
	}
	fl.c.send(report)
}

package core

import (
	"slices"

	"agentdrive/metaserver/meta"
)

// ReportUse is a Send of Report, to which the adapter first adds those of Files that the kernel
// has open for writing.
type ReportUse struct {
	Stream uint64
	Report *meta.UseReport
	Files  []meta.Ino // ascending
}

func (ReportUse) effect() {}

// onAskUse answers once the kernel has all earlier replies, since those may open files.
func (fl *fileLocks) onAskUse(f *meta.AskUse) {
	stream := fl.c.ses.stream
	fl.c.inval.invalidate(nil, func() {
		report := &meta.UseReport{ID: f.ID}
		for _, ino := range f.Files {
			first := len(report.Uses)
			for _, l := range fl.table.OwnedOn(ino, 0) {
				use := l.Use()
				if !slices.ContainsFunc(report.Uses[first:], func(u meta.FileUse) bool { return u.Kind == use.Kind }) {
					report.Uses = append(report.Uses, use)
				}
			}
		}
		fl.c.emit(ReportUse{stream, report, f.Files})
	})
}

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
	c := fl.c
	answer := ReportUse{c.ses.stream, &meta.UseReport{ID: f.ID}, f.Files}
	c.inval.invalidate(nil, func() {
		switch {
		case f.ID&meta.AskAfterPublish != 0:
			c.wb.reportAfterPublish(answer)
		case f.ID&meta.AskUnpublished != 0:
			c.wb.reportUnpublished(answer)
		case f.ID&meta.AskPinned != 0:
			c.pins.reportPinned(answer)
		default:
			fl.reportLocked(answer)
		}
	})
}

func (pt *pins) reportPinned(answer ReportUse) {
	for _, ino := range answer.Files {
		if _, pinned := pt.table.Get(ino); pinned {
			answer.Report.Uses = append(answer.Report.Uses, meta.FileUse{Ino: ino, Kind: meta.UseLocked})
		}
	}
	answer.Files = nil
	pt.c.emit(answer)
}

func (fl *fileLocks) reportLocked(answer ReportUse) {
	report := answer.Report
	for _, ino := range answer.Files {
		first := len(report.Uses)
		for _, l := range fl.table.OwnedOn(ino, 0) {
			use := l.Use()
			if !slices.ContainsFunc(report.Uses[first:], func(u meta.FileUse) bool { return u.Kind == use.Kind }) {
				report.Uses = append(report.Uses, use)
			}
		}
	}
	fl.c.emit(answer)
}

// reportAfterPublish answers when the log and the data of all files with a name are durable, or lost.
func (wb *writeBack) reportAfterPublish(answer ReportUse) {
	for _, ino := range wb.dirtyInos() {
		if f, ok := wb.files.Get(ino); ok && !f.unlinked {
			wb.logIntoOpenBlock(ino)
		}
	}
	wb.c.log.afterDurable(wb.c.log.last, nil, func(error) { wb.c.emit(answer) })
}

// reportUnpublished reports the files that have unpublished data, and leaves those with handles to the adapter.
// It hastens nothing, but waits for the records in flight, which the leader may have applied already.
func (wb *writeBack) reportUnpublished(answer ReportUse) {
	asked, last := answer.Files, uint64(0)
	for _, ino := range asked {
		last = max(last, wb.c.log.lastSeq(ino))
	}
	wb.c.log.afterDurable(min(last, wb.c.log.sent), nil, func(error) {
		answer.Files = nil
		for _, ino := range asked {
			switch f, ok := wb.files.Get(ino); {
			case !ok:
			case !f.unlinked && f.hasUnpublished():
				answer.Report.Uses = append(answer.Report.Uses, meta.FileUse{Ino: ino, Kind: meta.UseWriting})
			case f.handles > 0:
				answer.Files = append(answer.Files, ino)
			}
		}
		wb.c.emit(answer)
	})
}

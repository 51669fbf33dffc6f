package core

import (
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// Relocated reports that compaction has moved data of these files. Extent maps that clients
// cache for them name blocks that will be deleted.
type Relocated struct {
	Drive meta.DriveID
	Files []meta.Ino
}

func (Relocated) event() {}

// relocator coordinates compaction with the leases on the affected files.
type relocator struct {
	*env
	proposals *proposer
	sessions  *sessionTable
	recalls   *recaller
}

// submit proposes a relocation after the writers of its files have flushed their logs. A block
// that several files share is published by the first file's record. If it were freed now, the
// records of the other files would be refused. A Query for one of the files is acknowledged
// after all those records, and lets the writer keep its lease.
func (r *relocator) submit(token Token, op *state.Relocate) {
	if d := r.sessions.drives[op.Drive]; d != nil && len(d.reclaims.missing) > 0 {
		err := errs.E("group.relocate", errs.Again, "sessions have not declared their leases to this leader", nil)
		r.emit(Submitted{token, meta.Failed(err)})
		return
	}
	propose := r.proposals.delay(token, op)
	writers := r.targets(op.Drive, op.Files(), meta.RecallQuery, func(l lease) bool { return l.kind == meta.LeaseWrite })
	if len(writers) == 0 {
		propose()
		return
	}
	r.recalls.recall(writers, propose)
}

// onRelocated recalls the leases, and with them the extent maps, of clients that do not
// refresh their maps. Those would wait for a deleted block while one of its chunk servers is
// down.
func (r *relocator) onRelocated(ev Relocated) {
	r.recalls.recallWithoutWaiting(r.targets(ev.Drive, ev.Files, meta.RecallRelease, func(l lease) bool {
		return l.holder.stream == nil || !l.holder.stream.refreshesMaps
	}))
}

// targets returns a recall for each matching lease on the files.
func (r *relocator) targets(
	id meta.DriveID, files []meta.Ino, mode meta.RecallMode, match func(lease) bool,
) []recallTarget {
	d := r.sessions.drives[id]
	if d == nil {
		return nil
	}
	var targets []recallTarget
	for _, ino := range files {
		for _, l := range d.leases.on(ino) {
			if match(l) {
				targets = append(targets, recallTarget{holder: l.holder, ino: ino, mode: mode})
			}
		}
	}
	return targets
}

package sandbox

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"time"

	"agentdrive/controlplane/kernel"
)

// keptUndos is how many undo snapshots a volume or drive keeps.
const keptUndos = 5

// undoName matches only what undoOf returns, so that users' snapshots are never pruned.
var undoName = regexp.MustCompile(`^before-restore-\d{8}-\d{6}\.\d{3}-[a-z0-9]{4}$`)

// undoOf names the snapshots in which the volumes and drives that r rolls back keep their
// state, which may have the work of others.
func undoOf(r *resource) string {
	if r.Status.Undo == "" {
		r.Status.Undo = "before-restore-" + time.Now().UTC().Format("20060102-150405.000-") + kernel.NewUID()[:4]
		r.Note(kernel.Event{
			Type: "restore", Status: Deploying, Message: "the volumes and drives that are rolled back keep their state in their snapshot " + r.Status.Undo,
		})
	}
	return r.Status.Undo
}

// pruneUndos deletes the old undo snapshots of the volumes and drives of a snapshot.
func (s *Snapshots) pruneUndos(ctx context.Context, snap *snapshot) (failed error) {
	for _, m := range snap.Spec.Sandbox.Volumes {
		if !snap.Spec.rollsBack(m) {
			continue
		}
		ref := volumeRef(snap.Workspace, "", m)
		list, err := s.store.Catalog.Snapshots(ctx, ref)
		var names []string
		for _, v := range list {
			names = append(names, v.Name)
		}
		for _, name := range oldUndos(names) {
			err = errors.Join(err, s.store.Catalog.DeleteSnapshot(ctx, ref, name))
		}
		failed = errors.Join(failed, ignoreNotExist(err))
	}
	for _, drive := range snap.Spec.drives() {
		failed = errors.Join(failed, ignoreNotExist(s.drives.Prune(ctx, snap.Workspace, drive, oldUndos)))
	}
	return failed
}

// oldUndos selects from the names of snapshots, oldest first.
func oldUndos(names []string) []string {
	names = slices.DeleteFunc(names, func(name string) bool { return !undoName.MatchString(name) })
	return names[:max(len(names)-keptUndos, 0)]
}

// Package pushnote has the names and notes of the snapshots that `drive push` keeps in a fork.
// Later pushes and updates recognize the stored snapshots by these texts, so they must not change.
package pushnote

import (
	"slices"
	"strings"

	"agentdrive/metaserver/meta"
)

const (
	// NamePrefix starts the name of a push's snapshot.
	NamePrefix = "push-"
	// Recorded is the note of a push that records its writes. Release 0.5, which kept no records, wrote other notes with the same
	// start. To that release, this note names a filter of another push, so it does not take the snapshot's files for uploaded.
	Recorded = meta.PushNotePrefix + filter + "in its records"

	filter = "; filter "
	// markerNote is the note of a second snapshot, with which release 0.5 marked a push as unfinished.
	markerNote = "marks an unfinished drive push"
)

// IsPush reports whether a push of any release has taken the snapshot.
func IsPush(s meta.SnapshotInfo) bool { return strings.HasPrefix(s.Note, meta.PushNotePrefix) }

// Marker returns the name of the snapshot among all that marks a push of release 0.5 as unfinished, or "".
func Marker(push meta.SnapshotInfo, all []meta.SnapshotInfo) string {
	name := "pushing-" + strings.TrimPrefix(push.Name, NamePrefix)
	if slices.ContainsFunc(all, func(s meta.SnapshotInfo) bool { return s.Name == name && s.Note == markerNote }) {
		return name
	}
	return ""
}

// IsUncertain reports whether nothing tells which of a snapshot's changes were pushed.
// That is so for a push of release 0.5 that had a filter or was interrupted.
func IsUncertain(s meta.SnapshotInfo, all []meta.SnapshotInfo) bool {
	return IsPush(s) && s.Note != Recorded && (strings.Contains(s.Note, filter) || Marker(s, all) != "")
}

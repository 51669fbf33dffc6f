package state

import (
	"strings"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// withPushes returns the options of a merge into target. For an update, it adds the snapshots of the target's pushes.
func withPushes(v kv.View, target meta.DriveID, o tree.MergeOptions) (*tree.MergeOptions, error) {
	if !o.Update {
		return &o, nil
	}
	snapshots, err := Snapshots(v, target)
	for _, s := range snapshots {
		if strings.HasPrefix(s.Note, meta.PushNotePrefix) {
			o.Pushes = append(o.Pushes, s.Space())
		}
	}
	return &o, err
}

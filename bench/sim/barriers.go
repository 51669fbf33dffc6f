package sim

import (
	"fmt"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

// raiseBarrier takes a snapshot, or begins or ends a rollback that is never committed. The
// files stay as they are, so the oracle checks that no client is harmed or left waiting.
func (n *node) raiseBarrier(v kv.View) {
	snapshots, err := state.Snapshots(v, theDrive)
	if err != nil {
		n.w.fail("snapshots: %v", err)
	}
	steps, id := n.w.plan.Steps, uint64(n.w.submitted+1)
	switch merges := n.merges(v); {
	case len(merges) > 0:
		n.submit(&state.AdvanceMerge{Drive: theDrive, ID: merges[0].ID})
	case len(n.submits) > 0 || len(steps) == 0 || n.w.now > steps[len(steps)-1].At:
	case len(snapshots) == 0 || n.rng.IntN(3) > 0:
		n.submit(&state.CreateSnapshot{Drive: theDrive, Name: fmt.Sprint(id)})
	default:
		n.submit(&state.BeginMerge{Drive: theDrive, ID: id, From: meta.Version{Drive: theDrive, Snapshot: snapshots[0].Name}})
	}
}

func (n *node) merges(v kv.View) []state.Merge {
	merges, err := state.Merges(v)
	if err != nil {
		n.w.fail("merges: %v", err)
	}
	return merges
}

package sim

import (
	"fmt"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/core"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

// raiseBarrier takes a snapshot, begins a rollback, or finishes a rollback that was abandoned.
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
	case len(snapshots) == 0 || n.rng.IntN(2) > 0:
		n.submit(&state.CreateSnapshot{Drive: theDrive, Name: fmt.Sprintf("%06d", id)})
	default:
		recent := snapshots[max(0, len(snapshots)-1-n.rng.IntN(2))]
		begin := &state.BeginMerge{Drive: theDrive, ID: id, From: meta.Version{Drive: theDrive, Snapshot: recent.Name}}
		if n.w.plan.rollbacks {
			n.submitThen(&state.FlushDrive{Drive: theDrive}, func(error) { n.rollBack(begin) })
		} else {
			n.submit(begin)
		}
	}
}

// rollBack makes one attempt, as metaserver/server does for every kind of merge. Most attempts
// recall only the leases on what they are predicted to change.
func (n *node) rollBack(begin *state.BeginMerge) {
	predicted, err := state.PredictMerge(n.mem.View(), *begin, tree.MergeOptions{}, n.wall(), nil)
	if err != nil || n.rng.IntN(4) == 0 {
		predicted = nil
	}
	recalled := predicted
	if n.w.rule == mergeWithoutRecall {
		recalled = &state.Touched{}
	}
	n.post(core.Submit{Op: begin, Only: recalled, Token: n.expect(func(err error) {
		if err == nil {
			n.stage(begin, n.planPatch(begin, predicted))
		}
	})})
}

// planPatch returns no pages if the attempt was abandoned, or would change more than was predicted.
func (n *node) planPatch(begin *state.BeginMerge, predicted *state.Touched) (pages []*state.StagePatch) {
	v := n.mem.View()
	merges := n.merges(v)
	if len(merges) == 0 || merges[0].ID != begin.ID {
		return nil
	}
	effects, err := state.NewMergeEffects(v, theDrive)
	if err == nil {
		_, err = merges[0].StageIf(v, tree.MergeOptions{}, n.wall(), nil, func(page *state.StagePatch) error {
			pages = append(pages, page)
			return effects.Add(page)
		})
	}
	if err != nil {
		n.w.fail("%s cannot plan a rollback: %v", n.name, err)
	}
	if err != nil || !effects.IsWithin(predicted) {
		return nil
	}
	return pages
}

// stage submits the pages in turn, and then opens the drive.
func (n *node) stage(begin *state.BeginMerge, pages []*state.StagePatch) {
	if len(pages) == 0 {
		n.submit(&state.AdvanceMerge{Drive: theDrive, ID: begin.ID})
		return
	}
	n.submitThen(pages[0], func(err error) {
		if err == nil {
			n.stage(begin, pages[1:])
		}
	})
}

func (n *node) merges(v kv.View) []state.Merge {
	merges, err := state.Merges(v)
	if err != nil {
		n.w.fail("merges: %v", err)
	}
	return merges
}

package server

import (
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

const (
	flattenPage = 512 // names in one Raft entry
	// surveyRest is how many times the duration of a survey passes before the next. If a group has
	// a deep layer, each fork starts a survey, which reads the records of all layers.
	surveyRest = 10
	// shallowTrust is how long old layers are assumed to be shallow. A move can bring one with a low id.
	shallowTrust = 10 * time.Minute
)

// flattener keeps reads short in the long chains of forks of one group: see layers.Shortcut.
// All progress is in the group's state, so a new leader continues where the last one stopped.
type flattener struct {
	group      stateMachine
	background *background
	surveyed   uint64                    // the index of the state at the last complete pass
	settled    map[layers.Candidate]bool // those that were found to need no more work

	unseen     meta.LayerID // the layers below it are not deep
	trustUntil int64        // monotonic time
}

// hasDeepLayer reads only the layers that are new, as long as it finds none.
func (f *flattener) hasDeepLayer(v kv.View) (bool, error) {
	if now := f.background.clock.Mono(); now >= f.trustUntil {
		f.unseen, f.trustUntil = 0, now+int64(shallowTrust)
	}
	list, err := layers.From(v, f.unseen)
	for _, l := range list {
		if l.IsDeep() {
			return true, err
		}
		f.unseen = l.ID + 1
	}
	return false, err
}

// pass builds the shortcuts that are missing, and drops those that no drive uses any more.
func (f *flattener) pass() error {
	var candidates []layers.Candidate
	var unused []meta.LayerID
	index, began := f.surveyed, f.background.clock.Mono()
	err := f.group.viewAt(func(v kv.View, applied uint64) error {
		version, err := state.ClusterVersion(v)
		if err != nil || applied == f.surveyed || version < meta.GateDeepForks {
			return err
		}
		deep, err := f.hasDeepLayer(v)
		index = applied
		if deep && err == nil {
			candidates, unused, err = layers.SurveyShortcuts(v)
		}
		return err
	})
	if err != nil || index == f.surveyed {
		return err
	}
	rest := surveyRest * time.Duration(f.background.clock.Mono()-began)
	for _, id := range unused {
		if _, err := f.group.submit(f.background.ctx, &state.DropShortcut{Layer: id}); err != nil {
			return err
		}
	}
	settled := make(map[layers.Candidate]bool, len(candidates))
	for _, c := range candidates {
		if !f.settled[c] {
			if err := f.flatten(c); errs.Is(err, errs.NoSpace) { // reads are only slower until the disk has room
				return nil
			} else if err != nil {
				return err
			}
		}
		settled[c] = true
	}
	f.surveyed, f.settled = index, settled
	if rest == 0 {
		return nil
	}
	return f.background.pause(f.background.ctx, rest)
}

func (f *flattener) flatten(c layers.Candidate) error {
	for {
		to, err := read(f.group.view, c.Plan)
		if err != nil || to == 0 {
			return err
		}
		if _, err := f.group.submit(f.background.ctx, &state.Flatten{Layer: c.Layer, To: to, Budget: flattenPage}); err != nil {
			return err
		}
	}
}

// wakeFlattener starts a pass at once, so that a chain does not grow for a whole maintenancePause.
func (h *host) wakeFlattener() {
	select {
	case h.forked <- struct{}{}:
	default:
	}
}

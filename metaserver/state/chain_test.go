package state

import (
	"fmt"
	"slices"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
)

// This is TestMovedFamilyHistories with a long chain of forks. The chain starts with the 32 generations of an earlier
// release. Shortcuts are built a few names at a time, between all other steps and the entries of merges and moves.
func TestChainHistories(t *testing.T) {
	need.Time(t)
	counts := map[string]int{}
	for seed := range uint64(testsize.Of(1, 12)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := newMovingHistory(t, seed, counts)
			for range meta.MaxForkDepth {
				m.extendChain()
			}
			wantKind(t, m.internal(&InitFork{Drive: 1 << 20, From: meta.Version{Drive: m.drives[len(m.drives)-1].id}}), errs.TooBig)
			for _, w := range m.groups {
				w.commit(&RaiseVersion{Version: meta.ClusterV5})
			}
			for round := range 8 {
				for range 4 {
					m.extendChain()
					m.work(15)
					for range 20 {
						m.flatten()
					}
				}
				m.move(cutOff((int(seed) + round) % int(cutOffs)))
				m.verify()
			}
			m.do(&DropDrive{Drive: bystander(m.m.Group), Force: true})
			m.deleteAll()
		})
	}
	for _, event := range []string{"moved", "merged", "pruned", "flattened", "dropped a shortcut", "changed through a shortcut"} {
		if counts[event] == 0 {
			t.Errorf("no history had the event %q", event)
		}
	}
}

// extendChain changes and forks the newest drive, and keeps up to five drives.
func (h *scenario) extendChain() {
	parent := h.drives[len(h.drives)-1]
	for range 3 {
		h.changeFiles(parent)
	}
	if l, err := layers.Find(h.view(), h.space(parent).Layer); err == nil && l != nil && l.Shortcut.Number != 0 {
		h.counts["changed through a shortcut"]++
	}
	h.serial++
	id := meta.DriveID(h.serial)
	h.do(&InitFork{Drive: id, Name: fmt.Sprint("n", id), From: meta.Version{Drive: parent.id}})
	if len(h.drives) >= 5 {
		h.deleteDrive(pick(h.r, h.drives))
	}
	h.add(&modelDrive{id: id, parent: parent, files: parent.files.clone(), origin: parent.files.clone()})
}

// flatten does one small step of the leader's work on shortcuts.
func (h *scenario) flatten() {
	version, err := ClusterVersion(h.view())
	h.must(err)
	if version < meta.ClusterV5 {
		return
	}
	candidates, unused, err := layers.SurveyShortcuts(h.view())
	h.must(err)
	if len(unused) > 0 && h.r.IntN(4) == 0 {
		h.do(&DropShortcut{pick(h.r, unused)})
		h.counts["dropped a shortcut"]++
		return
	}
	slices.Reverse(candidates)
	for _, c := range candidates[h.r.IntN(1+len(candidates)/4):] {
		to, err := c.Plan(h.view())
		h.must(err)
		if to != 0 {
			h.do(&Flatten{Layer: c.Layer, To: to, Budget: pick(h.r, []uint32{1, 10, 100})})
			h.counts["flattened"]++
			return
		}
	}
}

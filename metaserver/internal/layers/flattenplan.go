package layers

import (
	"math"
	"slices"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// This file decides which shortcuts to build. Only the leader does that, so the rules can change without a cluster version.
const (
	// smallShortcut is how many entries any fork may spend. Thousands of forks can have the same bases.
	smallShortcut = 128
	// shortcutGrowth is how many times larger a level may be than all newer levels together, and still be merged with
	// them. The sizes of a chain's levels thus grow by this factor, and a large level is not copied for a small change.
	shortcutGrowth = 8
)

// Candidate is a layer through which a living drive reads.
type Candidate struct {
	Layer  meta.LayerID
	Forked Pin // the newest pin that has a fork, or 0
}

// SurveyShortcuts returns the layers that may need a shortcut, oldest first, and the layers with a shortcut that no living drive uses.
func SurveyShortcuts(v kv.View) (candidates []Candidate, unused []meta.LayerID, err error) {
	all, err := All(v)
	used, forked := map[meta.LayerID]bool{}, map[meta.LayerID]Pin{}
	for _, l := range slices.Backward(all) {
		forked[l.Base.Layer] = max(forked[l.Base.Layer], l.Base.Pin)
		if l.Retired && !used[l.ID] {
			if l.isReadable() && l.hasShortcut() {
				unused = append(unused, l.ID)
			}
			continue
		}
		if l.Shortcut.Number != 0 {
			used[l.Shortcut.To] = true
		} else {
			used[l.Base.Layer] = true
		}
		if l.IsDeep() {
			candidates = append(candidates, Candidate{l.ID, forked[l.ID]})
		}
	}
	slices.Reverse(candidates)
	return candidates, unused, err
}

// IsDeep reports whether a layer has two bases besides the root. Only then can it have a shortcut.
func (x *Layer) IsDeep() bool { return x.Depth > 2 }

// Plan returns the argument to for the candidate's next Flatten, or 0 if the candidate needs none.
//
// Only a layer with forks gets a large shortcut, which all its forks then share. For example, if an agent
// makes ten attempts and continues from one, the other nine cost at most smallShortcut entries each.
func (c Candidate) Plan(v kv.View) (to meta.LayerID, _ error) {
	l, err := Find(v, c.Layer)
	if err != nil || !l.isReadable() {
		return 0, err
	}
	if l.Draft.Number != 0 {
		return l.Draft.To, nil
	}
	levels, err := l.bases(v)
	if err != nil || len(levels) <= 2 {
		return 0, err
	}
	own, total := 0, 0
	if c.Forked != 0 {
		if own, err = (level{l, c.Forked}).size(v, math.MaxInt); err != nil {
			return 0, err
		}
	}
	for i, next := range levels[:len(levels)-1] { // the root is never covered
		limit := smallShortcut - total
		if c.Forked != 0 {
			limit = max(limit, shortcutGrowth*(own+total))
		}
		size, err := next.size(v, limit)
		if err != nil || size > limit {
			return to, err
		}
		total += size
		// A shortcut for the parent alone saves one lookup, which is worth it only in a long chain.
		if i > 0 || !next.pin.isShortcut() && len(levels) > 3 && size <= smallShortcut {
			to = next.oldest()
		}
	}
	return to, nil
}

// oldest returns the oldest layer that a level stands for.
func (l level) oldest() meta.LayerID {
	if l.pin.isShortcut() {
		return l.Shortcut.To
	}
	return l.ID
}

// size returns how many names a level has. It may stop counting above limit.
func (l level) size(store kv.View, limit int) (n int, err error) {
	if l.pin.isShortcut() {
		return int(l.Shortcut.Size), nil
	}
	err = mergeFrom(store, []level{l}, nil, func(_ []byte, s version, _ level) (bool, error) {
		if s.present {
			n++
		}
		return n <= limit, nil
	})
	return n, err
}

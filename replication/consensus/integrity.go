package consensus

import (
	"fmt"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/internal/pace"
	"agentdrive/replication/store"
)

// scrub checks the state again and again, and stops the group on damage.
func (g *Group) scrub() {
	for {
		task := pace.Background.Begin(g.cfg.Reserve.Low) // a compaction may be waiting for this scrub
		err := g.state.Scrub(func() error {
			if task.RestInScan(g.ctx) != nil {
				return errs.E("consensus.scrub", errs.Unavailable, "the group has stopped", nil)
			}
			return nil
		})
		if errs.Is(err, errs.Corrupt) {
			g.failed(err)
		} else if err != nil && !errs.Is(err, errs.Unavailable) {
			g.cfg.Log.Error("cannot scrub the state", "err", err)
		}
		if !g.sleep(g.cfg.Tuning.ScrubInterval) {
			return
		}
	}
}

// compareDigests compares own with each peer's at the latest index that both
// have. It returns whether they are equal, for the peers that have such an
// index, and an error if a majority of the voters agrees on another digest.
func compareDigests(own []store.Digest, reports map[uint32]Report, voters int) (equal map[uint32]bool, err error) {
	sums := map[uint64]uint64{}
	for _, d := range own {
		sums[d.Index] = d.Sum
	}
	equal = map[uint32]bool{}
	against := map[store.Digest][]uint32{}
	for id, r := range reports {
		for _, d := range r.Digests {
			sum, ok := sums[d.Index]
			if !ok {
				continue
			}
			if equal[id] = sum == d.Sum; equal[id] {
				continue
			}
			if against[d] = append(against[d], id); len(against[d]) > voters/2 {
				slices.Sort(against[d])
				err = fmt.Errorf("the state at entry %d has digest %016x, but servers %v agree on %016x", d.Index, sum, against[d], d.Sum)
			}
		}
	}
	return equal, err
}

// withRemedy replaces the advice to fetch a new copy where there is no other.
func (c *Config) withRemedy(err error) error {
	if len(c.Bootstrap) != 1 || errs.HintOf(err) != store.HintDamaged {
		return err
	}
	return errs.E("", errs.Other, "", err).
		WithHint("this is the only copy of the metadata: keep the directory, and restore the cluster from a backup into another one")
}

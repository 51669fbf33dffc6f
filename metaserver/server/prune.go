package server

import (
	"slices"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/kv"
	"agentdrive/metaserver/internal/layers"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
	"agentdrive/metaserver/tree"
)

const (
	prunePage = 512 // records
	stubPage  = 128 // stubs
	// pruneRest is how many times the duration of a search passes before the next.
	pruneRest = 20
	// stubRest is the least time between searches for unused stubs, which read the block table.
	stubRest = 10 * time.Minute
)

// pruner frees the data of one group that nothing reads any more.
type pruner struct {
	group      stateMachine
	background *background
	searched   uint64 // by pass: the index of the state at the last complete search
}

// pass frees the data of deleted drives that their forks no longer read.
func (p *pruner) pass() error {
	var all []layers.Layer
	var index uint64
	began := p.background.clock.Mono()
	err := p.group.viewAt(func(v kv.View, applied uint64) (err error) {
		if applied != p.searched {
			all, err = layers.All(v)
		}
		index = applied
		return err
	})
	var retired []meta.LayerID
	for _, l := range all {
		if l.Retired && l.Newest != 0 {
			retired = append(retired, l.ID)
		}
	}
	if err == nil {
		err = p.prune(retired)
	}
	if err != nil {
		return err
	}
	p.searched = index
	return p.background.pause(p.background.ctx, pruneRest*time.Duration(p.background.clock.Mono()-began))
}

// prune searches the layers a page at a time. A page may span many small layers.
func (p *pruner) prune(retired []meta.LayerID) error {
	for from := []byte(nil); len(retired) > 0 && p.background.ctx.Err() == nil; {
		var found []*state.Prune
		err := p.group.view(func(v kv.View) (err error) {
			for search := layers.NewSearch(v, prunePage); len(retired) > 0; retired = retired[1:] {
				op := &state.Prune{Layer: retired[0]}
				if op.Keys, from, err = search.FindUnreachable(op.Layer, from); len(op.Keys) > 0 {
					found = append(found, op)
				}
				if err != nil || from != nil {
					break
				}
			}
			return err
		})
		if err != nil {
			return err
		}
		for _, op := range found {
			_, err := p.group.submit(p.background.ctx, op)
			if !errs.Is(err, errs.Again) && err != nil {
				return err
			}
			if err != nil && from != nil && op.Layer == retired[0] { // the end of that merge will change the index
				retired, from = retired[1:], nil
			}
		}
	}
	return nil
}

// dropStubs deletes what merged forks have left, once their blocks are gone.
func (p *pruner) dropStubs() error {
	began := p.background.clock.Mono()
	unused, err := state.UnusedStubs(func(fn func(kv.View) error) error {
		if err := p.background.ctx.Err(); err != nil {
			return err
		}
		return p.group.view(fn)
	})
	if err != nil {
		return err
	}
	rest := max(stubRest, pruneRest*time.Duration(p.background.clock.Mono()-began))
	for page := range slices.Chunk(unused, stubPage) {
		if _, err := p.group.submit(p.background.ctx, &state.DropStubs{Layers: page}); err != nil {
			return err
		}
	}
	return p.background.pause(p.background.ctx, rest)
}

// expireRetained deletes files whose meta.XattrRetain has ended.
func (p *pruner) expireRetained() error {
	now := p.background.clock.Now().UnixNano()
	expired, err := read(p.group.view, func(v kv.View) ([]tree.Retention, error) { return tree.ExpiredRetentions(v, now, 1) })
	if err == nil && len(expired) > 0 {
		_, err = p.group.submit(p.background.ctx, &state.ExpireRetained{})
	}
	return err
}

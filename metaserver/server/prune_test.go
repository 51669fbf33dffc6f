package server

import (
	"testing"

	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestPrunerCommitsOnlyWhenAFileHasExpired(t *testing.T) {
	g := newMemGroup(t)
	ino := g.make(meta.RootIno, "", meta.ModeRegular|meta.MakeUnnamed)
	g.do(&meta.SetXattr{Ino: ino, Name: meta.XattrRetain, Value: []byte("upload")})
	g.commit(&state.ResolveOrphans{Drive: memDrive, Orphans: []state.OrphanPins{{Ino: ino}}})
	p, before := &pruner{group: g, background: g.background()}, g.applied
	for i, want := range []uint64{0, 1, 1} {
		g.clock.Advance(meta.RetainFor * 2 / 3)
		if err := p.expireRetained(); err != nil || g.applied-before != want {
			t.Errorf("%d entries after pass %d, %v", g.applied-before, i, err)
		}
	}
}

package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/state"
)

func TestOnlyAConfirmedLeaderSaysThatItWentBack(t *testing.T) {
	g := newMemGroup(t)
	g.commit(&state.StartRun{ID: 7, Term: 1})
	catchUp := func() error {
		g.file("f")
		return nil
	}
	confirmed := g.confirm
	for _, c := range []struct {
		name    string
		ahead   uint64
		run     uint64
		term    uint64 // of the group's entry; the client has seen term 1
		confirm func() error
		want    errs.Kind
	}{
		{"known, on a follower", 0, 7, 1, g.leadingError, errs.Other},
		{"unknown, on a follower", 1, 7, 0, g.leadingError, errs.NotLeader},
		{"applied during the confirmation", 1, 7, 1, catchUp, errs.Other},
		{"lost", 1, 7, 0, confirmed, errs.IO},
		{"of another history", 0, 8, 1, confirmed, errs.IO},
		{"replaced by a new leader's first entries", 0, 7, 2, confirmed, errs.IO},
		{"no longer in the log", 0, 7, 0, confirmed, errs.Other},
	} {
		g.confirm = c.confirm
		p := &positions{group: g, termAt: func(uint64) uint64 { return c.term }}
		err := p.check(t.Context(), meta.Position{Index: g.applied + c.ahead, Run: c.run, Term: 1})
		if errs.KindOf(err) != c.want || (err == nil) != (c.want == errs.Other) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

package server

import (
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/internal/errs"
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
		confirm func() error
		want    errs.Kind
	}{
		{"known, on a follower", 0, 7, g.leadingError, errs.Other},
		{"unknown, on a follower", 1, 7, g.leadingError, errs.NotLeader},
		{"applied during the confirmation", 1, 7, catchUp, errs.Other},
		{"lost", 1, 7, confirmed, errs.IO},
		{"of another history", 0, 8, confirmed, errs.IO},
	} {
		g.confirm = c.confirm
		err := (&positions{group: g}).check(t.Context(), chunk.Position{Index: g.applied + c.ahead, Run: c.run})
		if errs.KindOf(err) != c.want || (err == nil) != (c.want == errs.Other) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

package server

import (
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/replication/consensus"
)

func TestServersLeaveOneAtATime(t *testing.T) {
	ref := func(id uint32) meta.ServerRef { return meta.ServerRef{Role: meta.MetaServer, ID: id} }
	for _, c := range []struct {
		name          string
		leaving, down uint32
		waits         bool
	}{
		{"the only removal", 0, 0, false},
		{"behind another", 2, 0, true},
		{"down, while the leader stays", 2, 3, false},
		{"down, while the leader leaves and nobody else answers", 1, 3, true},
	} {
		view := &meta.MapReply{Inactive: []meta.InactiveServer{{ServerRef: ref(c.leaving), State: meta.ServerRemoved}}}
		followers := []consensus.FollowerHealth{{Peer: consensus.Peer{ID: 2}, Reachable: c.down == 0}, {Peer: consensus.Peer{ID: 3}, Reachable: c.down != 3}}
		if err := checkOtherRemovals(view, 1, followers, ref(3)); errs.Is(err, errs.Again) != c.waits {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

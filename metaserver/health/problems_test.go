package health

import (
	"io"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

func healthyView() *View {
	replica := func(id uint32, state string, followers ...meta.FollowerHealth) MetaState {
		group := meta.GroupState{Group: 1, State: state, Health: &meta.ReplicaHealth{Followers: followers}}
		return MetaState{ID: id, Reply: &meta.ServerReply{Server: id, Groups: []meta.GroupState{group}}}
	}
	audit := &meta.AuditReport{Incarnations: map[chunk.ServerID]uint64{1: 7}}
	drives := []meta.DriveUse{{Tiers: &meta.TierUse{Buckets: []string{"s3://cold"}}}}
	objects := &meta.ObjectReport{Audited: true, Owners: map[string]meta.BucketOwner{"s3://cold": {}}}
	return &View{
		Map:    &meta.MapReply{Copies: 1, Quorum: 1, ClusterVersion: meta.ClusterV2},
		Meta:   []MetaState{replica(1, "leader", meta.FollowerHealth{Server: 2, Reachable: true}), replica(2, "follower")},
		Chunks: []ChunkState{{ID: 1, Status: &chunk.Status{Used: 100, Free: 100}, Health: chunk.Health{Incarnation: 7}, Report: &chunk.Report{}}},
		Groups: []GroupView{{Group: 1, Reply: &meta.GroupReply{Group: 1, Audit: audit, Drives: drives, Objects: objects}}},
	}
}

func TestEachFaultHasOneCauseAndARemedy(t *testing.T) {
	if p := healthyView().Problems(); len(p) != 0 {
		t.Fatalf("a healthy cluster has problems: %v", p)
	}
	replica := func(v *View, id int) *meta.ReplicaHealth { return v.Meta[id-1].Reply.Groups[0].Health }
	for cause, inject := range map[string]func(*View){
		"chunkserver 1 is being checked":        func(v *View) { v.Chunks[0].Health.Incarnation++ },
		"they are still being written":          func(v *View) { v.Groups[0].Reply.RepairTargets = []chunk.ServerID{1} },
		"chunkserver 1 is nearly full":          func(v *View) { v.Chunks[0].Status.Free = 5 },
		"chunkserver 1 has a disk error":        func(v *View) { v.Chunks[0].Health.Failure = "EIO" },
		"0 of 1 chunkservers":                   func(v *View) { v.Chunks = nil },
		"cannot reach metaserver 2":             func(v *View) { replica(v, 1).Followers[0].Reachable = false },
		"metaserver 2 is behind":                func(v *View) { replica(v, 1).Followers[0].Lagging = true },
		"metaserver 2 does not answer":          func(v *View) { v.Meta[1].Reply, replica(v, 1).Followers[0].Reachable = nil, false },
		"metaserver 2 started empty":            func(v *View) { replica(v, 2).CatchingUp = true },
		"metaserver 2 is nearly out":            func(v *View) { replica(v, 2).LowSpace = true },
		"1 and 2 hold different state":          func(v *View) { replica(v, 1).Differs, replica(v, 2).Differs = []uint32{2}, []uint32{1} },
		"metaserver 2 has not finished joining": func(v *View) { v.Groups[0].Reply.Voters = []uint32{1} },
		"there are 2 metaservers":               func(v *View) { v.Map.MetaServers = make([]meta.ServerInfo, 2) },
		"checking where its blocks belong":      func(v *View) { v.Map.Version, v.Groups[0].Reply.Rebalance = 2, &meta.RebalanceReport{MapVersion: 1} },
		"7 blocks with fewer than":              func(v *View) { v.Groups[0].Reply.Rebalance = &meta.RebalanceReport{Underreplicated: 7} },
		"may still write single copies":         func(v *View) { v.Groups[0].Reply.Rebalance = &meta.RebalanceReport{RaisingCopies: true} },
		"metaserver 2 is ahead":                 func(v *View) { replica(v, 1).Followers[0].Ahead = true },
		"metaserver 2 is too old":               func(v *View) { v.Meta[1].Reply.Groups[0].Health = nil },
		"metaserver 2 does not run all":         func(v *View) { v.Meta[1].Reply.Groups = nil },
		"at the address of metaserver 2":        func(v *View) { v.Meta[1].Reply.Server = 3 },
		"at the address of chunkserver 1":       func(v *View) { v.Chunks[0].Health.Server = 2 },
		"chunkserver 1 is too old":              func(v *View) { v.Chunks[0].Health.Incarnation, v.Groups[0].Reply.Audit.Incarnations[1] = 0, 0 },
		"checked for missing blocks":            func(v *View) { v.Groups[0].Reply.Audit.Blocks = map[chunk.ServerID]uint64{1: 5} },
		"too old to check its blocks":           func(v *View) { v.Groups[0].Reply.Audit = nil },
		"reads of them wait":                    func(v *View) { v.Groups[0].Reply.Audit.Waiting = 1 },
		"restore of backup b is incomplete":     func(v *View) { v.Groups[0].Reply.Restoring = "b" },
		"older than the data":                   func(v *View) { v.Groups[0].Reply.RolledBack = true },
		"drives cannot be listed":               func(v *View) { v.DrivesErr = io.EOF },
		"until all metaservers":                 func(v *View) { v.Groups[0].Reply.Objects = nil },
		"too old to report lost objects":        func(v *View) { v.Chunks[0].Report = nil },
		"in S3 are being checked":               func(v *View) { v.Groups[0].Reply.Objects.Audited = false },
		"of group 1 in S3":                      func(v *View) { v.Chunks[0].Report.FailedReads = []chunk.BlockID{{1}} },
		"the objects of group 1":                func(v *View) { v.Groups[0].Reply.Objects.Owners = nil },
		"2 blocks without an intact copy":       func(v *View) { v.Groups[0].Reply.Objects.Lost = 2 },
		"a copy owns it": func(v *View) {
			v.Groups[0].Reply.Objects.Owners["s3://cold"] = meta.BucketOwner{Other: "a copy owns it"}
		},
		"changing its leader": func(v *View) { replica(v, 1).Followers = nil },
	} {
		v := healthyView()
		inject(v)
		if p := v.Problems(); len(p) != 1 || !strings.Contains(p[0].Cause, cause) || p[0].Remedy == "" {
			t.Errorf("want one problem %q, got %v", cause, p)
		}
	}
}

func TestChunkServerThatHasNotJoined(t *testing.T) {
	v := healthyView()
	v.Chunks[0].NotJoined = true
	if p := v.Problems(); len(p) == 0 || !strings.Contains(p[0].Cause, "chunkserver 1 has not joined") || !strings.Contains(p[0].Remedy, "--peers") || v.Serving() {
		t.Errorf("serving: %t, problems: %v", v.Serving(), p)
	}
}

// Waiting helps only while the servers that have their data can elect a leader.
func TestRemedyForEmptiedMetaServers(t *testing.T) {
	for emptied, remedy := range map[int]string{1: "then wait", 2: "waiting does not help", 3: "then wait"} {
		v := healthyView()
		v.Meta = nil
		for i := range 3 {
			group := meta.GroupState{State: "follower", Term: 5, Health: &meta.ReplicaHealth{}}
			if i < emptied {
				group.Term, group.Health.CatchingUp = 0, true
			}
			id := uint32(i + 1)
			v.Meta = append(v.Meta, MetaState{ID: id, Reply: &meta.ServerReply{Server: id, Groups: []meta.GroupState{group}}})
		}
		found := 0
		for _, p := range v.Problems() {
			if strings.Contains(p.Cause, "started empty") && strings.Contains(p.Remedy, remedy) {
				found++
			}
		}
		if found != emptied {
			t.Errorf("want %d problems with the remedy %q, got %v", emptied, remedy, v.Problems())
		}
	}
}

func TestLargeClusterIsNotBalancedBeforeItsLayout(t *testing.T) {
	v := healthyView()
	v.Meta = append(v.Meta, v.Meta...)
	if !v.GroupsBalanced() {
		t.Error("servers of an older release have nothing to move")
	}
	for _, s := range v.Meta {
		s.Reply.Domain = "host"
	}
	if v.GroupsBalanced() {
		t.Error("balanced just before the cluster version is raised")
	}
}

func TestVersionRisesOnlyOnceAllServersSupportIt(t *testing.T) {
	server := func(applied, supported meta.ClusterVersion) MetaState {
		return MetaState{Reply: &meta.ServerReply{ClusterVersion: applied, MaxClusterVersion: supported}}
	}
	for name, tt := range map[string]struct {
		servers []MetaState
		rising  bool
	}{
		"a new cluster":         {[]MetaState{server(1, 6), server(1, 6)}, true},
		"a follower is behind":  {[]MetaState{server(6, 6), server(5, 6)}, true},
		"all have applied it":   {[]MetaState{server(6, 6), server(6, 6)}, false},
		"a server supports 5":   {[]MetaState{server(5, 6), server(5, 5)}, false},
		"a server does not say": {[]MetaState{server(5, 6), server(0, 0)}, false},
		"a server is down":      {[]MetaState{server(5, 6), {}}, false},
	} {
		if got := (&View{Meta: tt.servers}).VersionRising(); got != tt.rising {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestOnlyALostLeaderIsReportedAsLost(t *testing.T) {
	leader, follower := meta.GroupState{Group: 1, State: "leader", Leader: 1}, meta.GroupState{Group: 1, State: "follower", Leader: 1}
	answers := func(g meta.GroupState) MetaState {
		return MetaState{Reply: &meta.ServerReply{Groups: []meta.GroupState{g}}}
	}
	late, down, candidate := MetaState{Late: true}, MetaState{}, answers(meta.GroupState{Group: 1, State: "candidate"})
	for i, c := range []struct {
		servers []MetaState
		cause   string
	}{
		{[]MetaState{answers(leader), answers(follower), down}, "is slow to report"},
		{[]MetaState{answers(leader), late, down}, "does not answer in time"},
		{[]MetaState{late, answers(follower), answers(follower)}, "does not answer in time"},
		{[]MetaState{late, late, late}, "does not answer in time"},
		{[]MetaState{answers(leader), down, down}, "has no leader"},
		{[]MetaState{down, answers(follower), answers(follower)}, "has no leader"},
		{[]MetaState{late, candidate, candidate}, "has no leader"},
	} {
		v := healthyView()
		v.Meta, v.Groups[0].Reply = c.servers, nil
		for i := range v.Meta {
			v.Meta[i].ID = uint32(i + 1)
		}
		var p problems
		p.addGroup(v, v.Groups[0])
		if len(p) != 1 || !strings.Contains(p[0].Cause, c.cause) || strings.Contains(p[0].Remedy, "recover") != (c.cause == "has no leader") {
			t.Errorf("case %d: %v, want %q", i, p, c.cause)
		}
		if v.Serving() != (i == 0) {
			t.Errorf("case %d: serving is %v", i, v.Serving())
		}
	}
}

package recovery

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"agentdrive/chunkserver/chunk"
	"agentdrive/metaserver/meta"
)

type replicas = map[uint32]meta.Replica

func replica(term, index uint64, voters ...uint32) meta.Replica {
	r := meta.Replica{Term: term, Index: index, Members: voters, Runs: []uint64{0}}
	for _, id := range voters {
		r.Voters = append(r.Voters, meta.ServerInfo{ID: chunk.ServerID(id)})
	}
	return r
}

func TestPlan(t *testing.T) {
	of3, of5, empty := replica(2, 10, 1, 2, 3), replica(2, 10, 1, 2, 3, 4, 5), meta.Replica{Empty: true}
	leader := of3
	leader.Leading = true
	for name, c := range map[string]struct {
		servers   map[uint32]replicas
		placed    bool
		witnessed map[uint32]chunk.Position
		giveUp    []uint32
		old       bool
		want      string
	}{
		"a majority":             {servers: map[uint32]replicas{1: {0: of3, 1: of3}, 2: {0: of3, 1: of3}}},
		"a leader, seen alone":   {servers: map[uint32]replicas{1: {0: leader, 1: leader}}},
		"only empty servers":     {servers: map[uint32]replicas{1: {0: empty, 1: empty}}, want: "the data of group 0"},
		"a group without a copy": {servers: map[uint32]replicas{1: {0: of3}}, want: "the data of group 1"},
		"a group that is given up": {
			servers: map[uint32]replicas{4: {0: of5}, 5: {0: of5}, 1: {0: of5, 1: empty}, 2: {0: of5, 1: empty}}, placed: true, giveUp: []uint32{1},
			want: "1 gives up [1]; 1 continues [1] and sets aside []; 2 continues [] and sets aside [1]; lost []",
		},
		"giving up a group with a replica": {servers: map[uint32]replicas{1: {0: of3}, 2: {0: of3, 1: of3}}, giveUp: []uint32{1}, want: "metaserver-2 has a replica"},
		"giving up group 0":                {servers: map[uint32]replicas{1: {0: of3}}, giveUp: []uint32{0}, want: "not a drive group"},
		"giving up an unknown group":       {servers: map[uint32]replicas{1: {0: of3}}, giveUp: []uint32{2}, want: "not a drive group"},
		"giving up during an upgrade":      {servers: map[uint32]replicas{1: {0: of3}}, giveUp: []uint32{1}, old: true, want: "needs cluster version 5"},
		"a group that only chunk servers know": {
			servers: map[uint32]replicas{1: {0: of3, 1: of3}}, witnessed: map[uint32]chunk.Position{2: {Index: 1}}, want: "the data of group 2",
		},
		"one survivor beside an empty server": {
			servers:   map[uint32]replicas{1: {0: empty, 1: empty}, 2: {0: of3, 1: of3}},
			witnessed: map[uint32]chunk.Position{0: {Index: 9}, 1: {Index: 14}},
			want:      "1 continues [] and sets aside [0 1]; 2 continues [0 1] and sets aside []; lost [1 3] and 4 changes",
		},
		"a replica from before an earlier recovery": {
			servers: map[uint32]replicas{1: {0: of3, 1: of3}}, witnessed: map[uint32]chunk.Position{1: {Epoch: 1 << 40, Index: 5}}, want: "before an earlier recovery",
		},
		"a longer log of another history": {
			servers: map[uint32]replicas{1: {0: of3, 1: of3}}, witnessed: map[uint32]chunk.Position{1: {Index: 9, Run: 7}}, want: "and 1 changes",
		},
		"the term counts before the index": {
			servers: map[uint32]replicas{1: {0: replica(2, 99, 1, 2, 3, 4, 5), 1: of3}, 2: {0: replica(3, 11, 1, 2, 3, 4, 5), 1: of3}}, placed: true,
			want: "1 continues [] and sets aside [0]; 2 continues [0] and sets aside []; lost [3 4 5] and 0 changes",
		},
		"one drive group": {
			servers: map[uint32]replicas{1: {0: of5, 1: of3}, 4: {0: of5}, 5: {0: of5}}, placed: true,
			want: "1 continues [1] and sets aside []; lost [2 3] and 0 changes",
		},
		"the rest of an interrupted recovery": {
			servers: map[uint32]replicas{1: {0: replica(1<<20, 12, 1)}, 2: {0: of5, 1: replica(2, 10, 2, 3, 4)}}, placed: true,
			want: "2 continues [1] and sets aside [0]; lost [3 4] and 0 changes",
		},
	} {
		s := &Survey{Servers: map[uint32]*meta.SurvivorReply{}, Witnessed: c.witnessed, GiveUp: c.giveUp}
		for id, held := range c.servers {
			s.Servers[id] = &meta.SurvivorReply{Replicas: held, Map: &meta.MapReply{Groups: 1}}
			if !c.old {
				s.Servers[id].Map.ClusterVersion = meta.MaxClusterVersion
			}
			if c.placed {
				s.Servers[id].Map.Layout = new(meta.GroupLayout)
			}
		}
		if got := summary(NewPlan(s, false)); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func summary(p *Plan, err error) (text string) {
	if err != nil {
		return err.Error()
	} else if p.Empty() {
		return ""
	}
	for _, id := range slices.Sorted(maps.Keys(p.parts)) {
		if groups := p.parts[id].GiveUp; groups != nil {
			text += fmt.Sprintf("%d gives up %v; ", id, groups)
		}
		text += fmt.Sprintf("%d continues %v and sets aside %v; ", id, slices.Sorted(maps.Keys(p.parts[id].Continue)), p.parts[id].SetAside)
	}
	var changes uint64
	for _, g := range p.Groups {
		changes += g.LostChanges
	}
	return text + fmt.Sprintf("lost %v and %d changes", p.Lost, changes)
}

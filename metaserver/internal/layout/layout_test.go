package layout

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"agentdrive/metaserver/meta"
)

// model is a cluster that carries out each plan at once.
type model struct {
	t *testing.T
	Cluster
	layout meta.GroupLayout
	copied int // replicas
}

// newModel starts with three servers in three zones, and a group for each load.
func newModel(t *testing.T, loads ...uint64) *model {
	m := &model{t: t, layout: meta.GroupLayout{Replicas: 3, GroupSize: meta.DefaultGroupSize}}
	m.Groups = map[uint32]Group{}
	m.join(1, 2, 3)
	for _, load := range loads {
		m.InUse++
		m.Groups[m.InUse] = Group{Leader: 1, Load: load}
		m.layout.Groups = append(m.layout.Groups, meta.GroupPlacement{Servers: []uint32{1, 2, 3}})
	}
	m.settle()
	m.copied = 0
	return m
}

func (m *model) join(ids ...uint32) {
	for _, id := range ids {
		m.Servers = append(m.Servers, Server{ID: id, Zone: fmt.Sprint(id % 3), Host: fmt.Sprint(id), Up: true, Current: true})
	}
}

func (m *model) plan() (changed bool) {
	plan := Next(m.layout, m.Cluster)
	changed = !reflect.DeepEqual(plan, Plan{Layout: m.layout, InUse: m.InUse})
	m.layout, m.InUse = plan.Layout, plan.InUse
	for id, g := range m.Groups {
		if id == plan.Transfer.Group {
			g.Leader = plan.Transfer.To
		}
		g.Placed = false
		m.Groups[id] = g
	}
	return changed
}

func (m *model) carryOut() {
	for i, s := range m.Servers {
		m.Servers[i].Holds = nil
		for group := uint32(1); s.Up && int(group) <= len(m.layout.Groups); group++ {
			p, g := m.layout.Of(group), m.Groups[group]
			if slices.Contains(slices.Concat(p.Servers, p.Target), s.ID) {
				m.Servers[i].Holds = append(m.Servers[i].Holds, group)
				if !slices.Contains(s.Holds, group) {
					m.copied++
				}
			}
			if !slices.Contains(p.Wanted(), g.Leader) {
				g.Leader = p.Wanted()[0]
			}
			g.Placed = true
			m.Groups[group] = g
		}
	}
}

func (m *model) settle() {
	m.t.Helper()
	for range 1000 {
		m.carryOut()
		if !m.plan() {
			return
		}
	}
	m.t.Fatalf("the layout keeps changing: %+v", m.layout)
}

func (m *model) wantHeld(want ...int) {
	m.t.Helper()
	m.settle()
	var held []int
	for _, s := range m.Servers {
		held = append(held, len(slices.DeleteFunc(slices.Clone(m.layout.Groups), func(p meta.GroupPlacement) bool { return !slices.Contains(p.Servers, s.ID) })))
	}
	if !slices.Equal(held, want) {
		m.t.Errorf("the servers hold %v groups, want %v: %+v", held, want, m.layout)
	}
}

func TestDoublingHalvesTheLoad(t *testing.T) {
	m := newModel(t, 100, 100, 100, 100, 100, 100)
	m.join(4, 5, 6)
	m.wantHeld(3, 3, 3, 3, 3, 3)
	leaders := map[uint32]bool{}
	for _, g := range m.Groups {
		leaders[g.Leader] = true
	}
	if m.copied != 9 || len(leaders) != 6 {
		t.Errorf("%d replicas were copied and %d servers lead, want 9 and 6", m.copied, len(leaders))
	}
}

func TestDownServerIsReplacedOnlyWhenOut(t *testing.T) {
	m := newModel(t, 0, 0)
	m.Servers[0].Up, m.Servers[0].Out = false, true
	m.wantHeld(2, 2, 2)
	m.Servers[0].Out = false
	m.join(4)
	m.wantHeld(2, 2, 2, 0)
	m.Servers[0].Out = true
	m.wantHeld(0, 2, 2, 2)
}

func TestMoveIsGivenUpIfItsTargetFails(t *testing.T) {
	for _, failed := range []Server{{ID: 4}, {ID: 4, Up: true, Current: true, LowSpace: true}} {
		m := newModel(t, 0, 0)
		m.join(4)
		m.plan()
		if !slices.ContainsFunc(m.layout.Groups, meta.GroupPlacement.Moving) {
			t.Fatal("nothing moves to the new server")
		}
		m.Servers[3] = failed
		m.plan()
		m.wantHeld(2, 2, 2, 0)
	}
}

// Server 1 is being removed. Its group went to 4, which restarted, and then to 5, which is gone.
func TestMoveReturnsToAnEarlierTarget(t *testing.T) {
	m := newModel(t, 0)
	m.join(4)
	m.Servers[3].Holds = []uint32{1}
	m.Servers, m.layout.Groups[0].Target = m.Servers[1:], []uint32{2, 3, 5}
	m.plan()
	if got := m.layout.Of(1).Target; !slices.Equal(got, []uint32{2, 3, 4}) {
		t.Errorf("the target is %v", got)
	}
}

// Group 0 has been recovered on server 4, and the others have yet to join it.
func TestGroupWithoutALeaderStays(t *testing.T) {
	m := newModel(t, 0)
	m.Servers, m.Groups = nil, nil
	m.join(4)
	m.plan()
	if p := m.layout.Of(1); p.Moving() {
		t.Errorf("the group moves to %v", p.Target)
	}
}

func TestGroupsAreAddedWhenAllAreFull(t *testing.T) {
	const full = meta.DefaultGroupSize
	newModel(t, full, full-1).wantHeld(2, 2, 2)
	newModel(t, full, full).wantHeld(3, 3, 3)
	m := newModel(t, slices.Repeat([]uint64{full}, maxReplicas)...)
	m.wantHeld(maxReplicas, maxReplicas, maxReplicas)
	m.join(4)
	m.settle()
	if m.InUse != maxReplicas+1 {
		t.Errorf("%d groups after a server was added", m.InUse)
	}
}

func TestNewGroupThatLosesAServerIsPlacedAgain(t *testing.T) {
	m := newModel(t, 0)
	m.join(4, 5, 6)
	m.plan()
	m.Servers[5].Up = false
	m.plan()
	m.wantHeld(1, 1, 2, 1, 1, 0)
}

func TestChosenLeaderStays(t *testing.T) {
	m := newModel(t, 0, 0, 0)
	for id := range m.Groups {
		m.Groups[id] = Group{Leader: 2}
	}
	if m.plan() {
		t.Error("a leadership was moved although no server has changed")
	}
}

func TestRandomChangesSettle(t *testing.T) {
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 0))
		loads := make([]uint64, 1+rng.IntN(12))
		for i := range loads {
			loads[i] = rng.Uint64N(2 << 30)
		}
		m := newModel(t, loads...)
		for id := uint32(4); id < 20; id++ {
			switch n := rng.IntN(len(m.Servers)); rng.IntN(4) {
			case 0:
				if len(m.Servers) > 1 {
					m.Servers = slices.Delete(m.Servers, n, n+1)
				}
			case 1:
				m.layout.Replicas = 8 - m.layout.Replicas
			default:
				m.join(id)
			}
			m.plan()
			if rng.IntN(2) == 0 {
				m.settle()
				m.checkSpread(seed)
			}
		}
	}
}

func (m *model) checkSpread(seed uint64) {
	p := planner{m.Cluster, m.layout}
	zones := func(ids []uint32) int {
		seen := map[string]bool{}
		for _, id := range ids {
			seen[p.server(id).Zone] = true
		}
		return len(seen)
	}
	for _, g := range m.layout.Groups {
		if len(m.layout.BalancedFor) != len(m.Servers) || len(g.Servers) != p.replicas() || zones(g.Servers) != zones(m.layout.BalancedFor) {
			m.t.Fatalf("seed %d: %+v on %+v", seed, m.layout, m.Servers)
		}
	}
}

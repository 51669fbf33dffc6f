package layers

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

// model has a copy of each state that can be read. It has few keys and collects in small steps,
// so that writes meet pins that are half removed.
type model struct {
	t      *testing.T
	r      *rand.Rand
	tx     kv.Tx
	heads  []*modelState
	pins   []*modelState // one for each reference
	booked map[string]int
	serial int
}

type modelState struct {
	at     Point
	values map[byte]string
}

const modelKeys = 4

func modelKey(id meta.LayerID, n byte) []byte { return headKey(id, []byte{'E', n + 1}) }

func TestLayersAgreeWithCopies(t *testing.T) {
	for seed := range uint64(30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &model{t: t, r: rand.New(rand.NewPCG(seed, 0)), tx: kv.NewMem().Begin(), booked: map[string]int{}, serial: 1}
			m.heads = []*modelState{{Point{1, Head}, map[byte]string{}}}
			m.pin(m.heads[0])
			for range 200 {
				m.step()
				m.verify()
			}
			m.removeAll()
		})
	}
}

func (m *model) must(err error) {
	if err != nil {
		m.t.Helper()
		m.t.Fatal(err)
	}
}

func (m *model) book(_ byte, value []byte, count int) {
	if m.booked[string(value)] += count; m.booked[string(value)] == 0 {
		delete(m.booked, string(value))
	}
}

func (m *model) open(s *modelState) *View {
	v, err := Open(m.tx, s.at)
	m.must(err)
	return v
}

func (m *model) take(list *[]*modelState) *modelState {
	i := m.r.IntN(len(*list))
	s := (*list)[i]
	*list = slices.Delete(*list, i, i+1)
	return s
}

func (m *model) pin(head *modelState) {
	at, err := AddPin(m.tx, head.at.Layer, Origin{})
	m.must(err)
	m.pins = append(m.pins, &modelState{at, maps.Clone(head.values)})
}

func (m *model) collect(budget int) {
	_, err := Collect(m.tx, budget, m.book, func(kv.Tx, meta.DriveID) {})
	m.must(err)
}

func (m *model) retire() {
	id := m.take(&m.heads).at.Layer
	m.pins = slices.DeleteFunc(m.pins, func(p *modelState) bool {
		if p.at.Layer == id {
			m.must(Release(m.tx, p.at))
		}
		return p.at.Layer == id
	})
	m.must(Retire(m.tx, id))
}

func (m *model) step() {
	m.serial++
	head, key := m.heads[m.r.IntN(len(m.heads))], byte(m.r.IntN(modelKeys))
	switch n := m.r.IntN(100); {
	case n < 4:
		m.must(StartStamping(m.tx, head.at.Layer))
	case n < 20 && len(m.pins) < 6:
		m.pin(head)
	case n < 32 && len(m.pins) > 0:
		m.must(Release(m.tx, m.take(&m.pins).at))
	case n < 35 && len(m.pins) > 0 && len(m.heads) < 3:
		base, id := m.take(&m.pins), meta.LayerID(m.serial)
		m.must(Fork(m.tx, base.at, id, Origin{}))
		m.heads = append(m.heads, &modelState{Point{id, Head}, base.values})
	case n < 37 && len(m.heads) > 1:
		m.retire()
	case n < 52:
		m.collect(1 + m.r.IntN(3))
	case n < 56:
		m.prune()
	case n < 80:
		head.values[key] = fmt.Sprint(m.r.IntN(4))
		m.must(m.open(head).Write(m.tx, modelKey(head.at.Layer, key), []byte(head.values[key]), m.book))
	default:
		delete(head.values, key)
		m.must(m.open(head).Write(m.tx, modelKey(head.at.Layer, key), nil, m.book))
	}
}

func (m *model) prune() {
	all, err := All(m.tx)
	m.must(err)
	for _, l := range all {
		keys, _, err := FindUnreachable(m.tx, l.ID, nil, 1000)
		m.must(err)
		m.must(Prune(m.tx, keys, m.book))
	}
}

func (m *model) verify() {
	states := slices.Concat(m.heads, m.pins)
	for _, s := range states {
		m.verifyState(s, states[m.r.IntN(len(states))])
	}
	stored := map[string]int{}
	m.must(EachValue(m.tx, 'E', func(_, val []byte) error {
		stored[string(val)]++
		return nil
	}))
	if !maps.Equal(stored, m.booked) {
		m.t.Fatalf("the store has the values %v, and the ledger %v", stored, m.booked)
	}
	var held []Point
	for _, p := range m.pins {
		held = append(held, p.at)
	}
	m.must(Check(m.tx, held, func(problem string) { m.t.Fatal(problem) }))
}

func (m *model) verifyState(s, other *modelState) {
	v, id, scanned, listed := m.open(s), s.at.Layer, map[byte]string{}, map[byte]bool{}
	m.must(v.Scan(layerKey('E', id), layerKey('E', id+1), func(key, val []byte) bool {
		scanned[key[layerEnd]-1] = string(val)
		return true
	}))
	m.must(Changes(m.open(other), v, 'E', func(key []byte) error {
		listed[key[layerEnd]-1] = true
		return nil
	}))
	for key := range byte(modelKeys) {
		val, _, err := v.Get(modelKey(id, key))
		m.must(err)
		if want := s.values[key]; string(val) != want || scanned[key] != want {
			m.t.Fatalf("key %d of %v: read %q and scanned %q, want %q", key, s.at, val, scanned[key], want)
		} else if other.values[key] != want && !listed[key] {
			m.t.Fatalf("key %d is not among the changes from %v to %v", key, other.at, s.at)
		}
	}
}

func (m *model) removeAll() {
	for len(m.heads) > 0 {
		m.retire()
	}
	m.collect(1 << 20)
	left, err := firstPairs(m.tx, nil, nil, 10)
	m.must(err)
	if len(left) > 0 || len(m.booked) > 0 {
		m.t.Errorf("the records %q and the values %v are left", left, m.booked)
	}
}

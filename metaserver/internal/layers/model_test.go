package layers

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/internal/testing/need"
	"agentdrive/internal/testing/testsize"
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

	written [modelKeys]bool // by any head
}

type modelState struct {
	at     Point
	values map[byte]string
}

const modelKeys = 4

// modelPrefixes has a kind of key to which shortcuts point, and a kind that they copy.
const modelPrefixes = "EI"

func modelKey(id meta.LayerID, n byte) []byte { return headKey(id, []byte{modelPrefixes[n%2], n + 1}) }

func TestLayersAgreeWithCopies(t *testing.T) {
	need.Time(t)
	for seed := range uint64(30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := newModel(t, seed)
			for range 200 {
				m.step()
				m.verify()
			}
			m.removeAll()
		})
	}
}

// Chains grow and branch while shortcuts are built one or two names at a time, so that writes, deletions, pruning
// and moves meet them at every step. The shortcuts are those that the leader would plan, and arbitrary ones.
func TestChainsAgreeWithCopies(t *testing.T) {
	need.Time(t)
	for seed := range uint64(testsize.Of(10, 100)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m, used := newModel(t, seed), 0
			for range 400 {
				switch n := m.r.IntN(100); {
				case n < 8:
					m.extend()
				case n < 40:
					m.flatten()
				case n == 40:
					m.move()
				default:
					m.step()
				}
				m.verify()
				if slices.ContainsFunc(m.open(m.heads[len(m.heads)-1]).chain, func(l level) bool { return l.pin.isShortcut() }) {
					used++
				}
			}
			if used == 0 {
				t.Error("no view had a shortcut")
			}
			m.removeAll()
		})
	}
}

func newModel(t *testing.T, seed uint64) *model {
	m := &model{t: t, r: rand.New(rand.NewPCG(seed, 0)), tx: kv.NewMem().Begin(), booked: map[string]int{}, serial: 1}
	m.heads = []*modelState{{Point{1, Head}, map[byte]string{}}}
	m.pin(m.heads[0])
	return m
}

// extend forks one of the newest two heads.
func (m *model) extend() {
	m.serial++
	parent, id := m.heads[max(0, len(m.heads)-1-m.r.IntN(2))], meta.LayerID(m.serial)
	base, err := AddPin(m.tx, parent.at.Layer, Origin{})
	m.must(err)
	m.must(Fork(m.tx, base, id, Origin{}))
	if len(m.heads) > 3 {
		m.retire()
	}
	m.heads = append(m.heads, &modelState{Point{id, Head}, maps.Clone(parent.values)})
}

func (m *model) flatten() {
	all, allErr := All(m.tx)
	candidates, unused, err := SurveyShortcuts(m.tx)
	m.must(cmp.Or(allErr, err))
	l, budget := &all[max(0, len(all)-1-m.r.IntN(6))], 1+m.r.IntN(3)
	switch n := m.r.IntN(20); {
	case n == 0:
		m.must(DropShortcut(m.tx, l.ID))
	case n == 1 && len(unused) > 0:
		m.must(DropShortcut(m.tx, unused[0]))
	case n < 10 && len(candidates) > 0:
		c := candidates[max(0, len(candidates)-1-m.r.IntN(3))]
		to, err := c.Plan(m.tx)
		m.must(cmp.Or(err, Flatten(m.tx, c.Layer, to, budget)))
	default:
		to := l
		for i := m.r.IntN(6); i >= 0 && to.Depth > 1; i-- {
			to, err = Get(m.tx, to.Base.Layer)
			m.must(err)
		}
		m.must(Flatten(m.tx, l.ID, to.ID, budget))
	}
}

// move copies all records to another store, in which the layers have other numbers.
func (m *model) move() {
	offset, tx := meta.LayerID(m.serial), kv.NewMem().Begin()
	r := Renumbering{
		Layer:  func(id meta.LayerID) meta.LayerID { return id + offset*min(id, 1) },
		Record: func(name, val []byte) ([]byte, []byte, error) { return name, val, nil },
	}
	m.must(Each(m.tx, nil, nil, func(key, val []byte) error {
		key, val, err := r.Pair(key, val)
		tx.Set(key, val)
		return err
	}))
	for _, s := range slices.Concat(m.heads, m.pins) {
		s.at.Layer += offset
	}
	m.tx, m.serial = tx, 2*m.serial
}

func TestCheckFindsDamagedShortcuts(t *testing.T) {
	entry := func(l *Layer, n byte) []byte { return shortcutKey(l.ID, l.Shortcut.Number, nameOf(modelKey(0, n))) }
	for name, damage := range map[string]func(kv.Tx, *Layer){
		"missing entry":   func(tx kv.Tx, l *Layer) { tx.Delete(entry(l, 1)) },
		"extra tombstone": func(tx kv.Tx, l *Layer) { tx.Set(entry(l, 0), []byte{}) },
		"leaked entry":    func(tx kv.Tx, l *Layer) { tx.Set(shortcutKey(l.ID, l.Shortcut.Number+1, []byte("E")), []byte{}) },
	} {
		m := newModel(t, 0)
		for id := range meta.LayerID(3) {
			m.must(m.open(&modelState{at: Point{id + 1, Head}}).Write(m.tx, modelKey(id+1, byte(id)), []byte("v"), m.book))
			base, err := AddPin(m.tx, id+1, Origin{})
			m.must(cmp.Or(err, Fork(m.tx, base, id+2, Origin{})))
		}
		m.must(Flatten(m.tx, 4, 2, 100))
		l, err := Get(m.tx, 4)
		m.must(err)
		damage(m.tx, l)
		var problems []string
		m.must(Check(m.tx, []Point{m.pins[0].at}, func(problem string) { problems = append(problems, problem) }))
		if len(problems) != 1 || !strings.Contains(problems[0], "shortcut") {
			t.Errorf("%s: problems %q", name, problems)
		}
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
		write := m.open(head).Write
		if !m.written[key] {
			write, m.written[key] = m.open(head).Insert, true
		}
		head.values[key] = fmt.Sprint(m.r.IntN(4))
		m.must(write(m.tx, modelKey(head.at.Layer, key), []byte(head.values[key]), m.book))
	default:
		delete(head.values, key)
		m.must(m.open(head).Write(m.tx, modelKey(head.at.Layer, key), nil, m.book))
	}
}

func (m *model) prune() {
	all, err := All(m.tx)
	m.must(err)
	for _, l := range all {
		keys, _, err := NewSearch(m.tx, 1000).FindUnreachable(l.ID, nil)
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
	for _, prefix := range []byte(modelPrefixes) {
		m.must(EachValue(m.tx, prefix, func(_, val []byte) error {
			stored[string(val)]++
			return nil
		}))
	}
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
	for _, prefix := range []byte(modelPrefixes) {
		m.must(v.Scan(layerKey(prefix, id), layerKey(prefix, id+1), func(key, val []byte) bool {
			scanned[key[layerEnd]-1] = string(val)
			return true
		}))
		m.must(Changes(m.open(other), v, prefix, func(key []byte) error {
			listed[key[layerEnd]-1] = true
			return nil
		}))
	}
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

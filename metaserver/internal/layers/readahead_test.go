package layers

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"agentdrive/internal/kv"
	"agentdrive/metaserver/meta"
)

func numberedKey(prefix byte, id meta.LayerID, numbers ...uint64) []byte {
	key := layerKey(prefix, id)
	for _, n := range numbers {
		key = binary.BigEndian.AppendUint64(key, n)
	}
	return key
}

func TestReadAheadChangesNoAnswer(t *testing.T) {
	m := &model{t: t, r: rand.New(rand.NewPCG(1, 2)), tx: kv.NewMem().Begin(), booked: map[string]int{}}
	randomKey := func(id meta.LayerID) []byte {
		return numberedKey("DEI"[m.r.IntN(3)], id, m.r.Uint64N(200), 1+m.r.Uint64N(4))
	}
	head := &modelState{at: Point{1, Head}}
	m.pin(head)
	for round := range 6 {
		if round == 2 {
			m.must(StartStamping(m.tx, 1))
		} else if round == 4 {
			m.must(Fork(m.tx, m.pins[len(m.pins)-1].at, 2, Origin{}))
			head = &modelState{at: Point{2, Head}}
		}
		for i := range 900 {
			var val []byte
			if i%3 > 0 {
				val = fmt.Append(nil, round, i)
			}
			m.must(m.open(head).Write(m.tx, randomKey(head.at.Layer), val, m.book))
		}
		m.pin(head)
	}
	ahead := NewReadAhead(m.tx)
	for _, s := range append(m.pins, head) {
		plain, cached := m.open(s), m.open(s)
		cached.Store = ahead
		for range 1000 {
			key := randomKey(s.at.Layer)
			hi := numberedKey(key[0], s.at.Layer, binary.BigEndian.Uint64(key[layerEnd:])+1+m.r.Uint64N(3))
			answers := func(v *View) []string {
				val, ok, err := v.Get(key)
				m.must(err)
				list := []string{fmt.Sprint(val, ok)}
				m.must(v.Scan(key, hi, func(key, val []byte) bool {
					list = append(list, string(key), string(val))
					return len(list) < 10
				}))
				return list
			}
			if got, want := answers(cached), answers(plain); !slices.Equal(got, want) {
				t.Fatalf("%q at %v: %q, want %q", key, s.at, got, want)
			}
		}
	}
}

// countingStore counts the searches, and the pairs that scans pass.
type countingStore struct {
	kv.View
	searches, pairs int
}

func (s *countingStore) Get(key []byte) ([]byte, bool, error) {
	s.searches++
	return s.View.Get(key)
}

func (s *countingStore) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	s.searches++
	return s.View.Scan(lo, hi, func(key, val []byte) bool {
		s.pairs++
		return fn(key, val)
	})
}

func TestReadAheadCost(t *testing.T) {
	const records = 50_000
	tx := kv.NewMem().Begin()
	inode := func(i int) []byte { return numberedKey('I', 1, uint64(i)) }
	entry := func(i int) []byte { return numberedKey('D', 1, 7, uint64(i)) }
	for i := range records {
		tx.Set(inode(i), make([]byte, 70))
		tx.Set(entry(i), []byte("entry"))
	}
	shuffled := rand.New(rand.NewPCG(1, 2)).Perm(records)
	for _, c := range []struct {
		name            string
		key             func(int) []byte
		order           []int
		searches, pairs int
	}{
		{"a few inodes", inode, shuffled[:50], 50, 0},
		{"scattered inodes", inode, shuffled[:1000], 1100, 5000},
		{"all inodes in order", inode, slices.Sorted(slices.Values(shuffled)), records / 100, records + 200},
		{"some names of a large directory", entry, shuffled[:1000], 1100, 6000},
		{"all names of a large directory", entry, shuffled, records / 4, records + 1000},
	} {
		store := &countingStore{View: tx}
		ahead := NewReadAhead(store)
		for _, i := range c.order {
			if _, found, err := ahead.Get(c.key(i)); !found {
				t.Fatalf("%s: record %d: %v", c.name, i, err)
			}
		}
		if store.searches > c.searches || store.pairs > c.pairs {
			t.Errorf("%s: %d searches have passed %d pairs", c.name, store.searches, store.pairs)
		}
	}
}

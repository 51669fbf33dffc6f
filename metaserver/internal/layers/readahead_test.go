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
	var ahead ReadAhead
	for _, s := range append(m.pins, head) {
		plain, cached := m.open(s), m.open(s)
		ahead.Attach(cached)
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

// A few lookups in a large directory do not read all of it, and many lookups read it once.
func TestReadAheadCostsLittleInLargeGroups(t *testing.T) {
	const entries = 20_000
	m := &model{t: t, tx: kv.NewMem().Begin()}
	for i := range uint64(entries) {
		m.tx.Set(numberedKey('D', 1, 7, i+1), []byte("entry"))
	}
	m.pin(&modelState{at: Point{1, Head}})
	for lookups, most := range map[uint64]int{5: 500, entries: 3 * entries} {
		v, counter := m.open(m.pins[0]), &limitedStore{m.tx, 10 * entries}
		v.Store = counter
		new(ReadAhead).Attach(v)
		for i := range lookups {
			if _, found, err := v.Get(numberedKey('D', 1, 7, i+1)); !found {
				t.Fatalf("entry %d: %v", i, err)
			}
		}
		if scanned := 10*entries - counter.left; scanned > most || scanned < int(lookups) {
			t.Errorf("%d lookups have scanned %d records", lookups, scanned)
		}
	}
}

package history

import (
	"math/rand/v2"
	"slices"
	"testing"

	"agentdrive/internal/kv"
)

type indexWorld struct {
	Timeline
	t     *testing.T
	tx    kv.Tx
	reads int
}

func newIndexWorld(t *testing.T) *indexWorld { return &indexWorld{t: t, tx: kv.NewMem().Begin()} }

func (w *indexWorld) must(err error) {
	if err != nil {
		w.t.Helper()
		w.t.Fatal(err)
	}
}

func (w *indexWorld) Get(key []byte) ([]byte, bool, error) {
	w.reads++
	return w.tx.Get(key)
}

func (w *indexWorld) Scan(lo, hi []byte, fn func(key, val []byte) bool) error {
	return w.tx.Scan(lo, hi, fn)
}

func (w *indexWorld) addSegment(children [][]uint64) {
	w.must(w.indexSegment(w.tx, w.Next/segmentRecords, children))
	w.Next += segmentRecords
}

func (w *indexWorld) find(hash, oldest, newest uint64) (pages []uint64) {
	s := search{&w.Timeline, w, hash, oldest, newest, func(page uint64) (bool, error) {
		pages = append(pages, page)
		return true, nil
	}}
	_, err := s.run()
	w.must(err)
	return pages
}

// The log has enough segments for all levels, as one of ten million records has.
func TestIndexAgreesWithAMap(t *testing.T) {
	const segments = 10_000
	w, r, model := newIndexWorld(t), rand.New(rand.NewPCG(1, 2)), map[uint64][]uint64{}
	hashes := make([]uint64, 400)
	for i := range hashes {
		hashes[i] = r.Uint64() >> childBits
	}
	pick := func() uint64 { return hashes[r.IntN(1+r.IntN(len(hashes)))] }
	for segment := range uint64(segments) {
		children := make([][]uint64, segmentPages)
		for age := segmentPages - 1 - r.IntN(20); age >= 0; age -= 1 + r.IntN(40) {
			hash := pick()
			children[age], model[hash] = []uint64{hash}, append(model[hash], (segment+1)*segmentPages-1-uint64(age))
		}
		w.addSegment(children)
		if hash := pick(); len(model[hash]) > 0 {
			i := r.IntN(len(model[hash]))
			w.must(w.unindex(w.tx, hash, model[hash][i]))
			model[hash] = slices.Delete(model[hash], i, i+1)
		}
	}
	for freed := range uint64(segments) {
		if freed%10 == 0 {
			hash, oldest := pick(), freed*segmentPages+r.Uint64N(segmentPages)
			newest := oldest + r.Uint64N(segments*segmentPages-oldest)
			want := slices.DeleteFunc(slices.Clone(model[hash]), func(page uint64) bool { return page < oldest || page > newest })
			slices.Reverse(want)
			w.reads = 0
			if got := w.find(hash, oldest, newest); !slices.Equal(got, want) || w.reads > (fanout+len(want))*levels {
				t.Fatalf("pages %d to %d: got %v after %d reads, want %v", oldest, newest, got, w.reads, want)
			}
		}
		w.must(w.deleteIndex(w.tx, freed))
	}
	if w.Bytes != 0 {
		t.Errorf("%d bytes are left", w.Bytes)
	}
}

func TestFullNodeHidesNothing(t *testing.T) {
	w, children := newIndexWorld(t), make([][]uint64, segmentPages)
	for i := range uint64(maxPostings + 1) {
		children[5] = append(children[5], 3+i*span(levels))
	}
	w.addSegment(children)
	for range 300 {
		w.addSegment(nil)
	}
	if got := w.find(children[5][9], 0, 300*segmentPages); len(got) != segmentPages || w.Bytes > maxPostings {
		t.Errorf("got the pages %v, from an index of %d bytes", got, w.Bytes)
	}
}

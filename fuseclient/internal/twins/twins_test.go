package twins

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/daemon/shmstore"
	"agentdrive/internal/rangeset"
	"agentdrive/metaserver/meta"
)

func pages(first, n int) rangeset.Range {
	return rangeset.Range{Off: uint64(first * PageSize), End: uint64((first + n) * PageSize)}
}

func copyOf(firstPage int, data []byte) *Record {
	cut := len(data) / 3
	return &Record{
		Ino: 1, Off: uint64(firstPage * PageSize), Hashes: Hashes(len(data), data[:cut], nil, data[cut:]),
		Pieces: []core.Piece{{Len: uint32(cut), Data: data[:cut]}, {Len: uint32(len(data) - cut), Data: data[cut:]}},
	}
}

func readCopies(pieces []core.Piece, page []byte) error {
	for _, p := range pieces {
		if p.Block != nil {
			return errors.New("the block is deleted")
		}
		copy(page, p.Data)
		page = page[p.Len:]
	}
	return nil
}

// The model is the content of each page.
func TestTableAgainstAModel(t *testing.T) {
	const filePages = 40
	rng := rand.New(rand.NewPCG(1, 2))
	table, model := new(Table), make([][]byte, filePages)
	for range 500 {
		first := rng.IntN(filePages)
		n := 1 + rng.IntN(min(filePages-first, 20))
		if rng.IntN(4) == 0 {
			table.Forget(1, pages(first, n), table.Newest(1, pages(first, n)))
			clear(model[first : first+n])
		} else {
			data := make([]byte, n*PageSize)
			end := len(data) - rng.IntN(PageSize-8)
			for range 10 * n {
				data[rng.IntN(end)] = byte(rng.Uint32())
			}
			table.Add(copyOf(first, data[:end]))
			copy(model[first:], slices.Collect(slices.Chunk(data, PageSize)))
		}
		for i, twin := range table.Get(1, pages(0, filePages)) {
			page := make([]byte, PageSize)
			if (twin == nil) != (model[i] == nil) || twin != nil &&
				(readCopies(twin.Pieces, page) != nil || !bytes.Equal(page, model[i]) || twin.Hash != Hashes(PageSize, page)[0]) {
				t.Fatalf("page %d has the wrong twin", i)
			}
		}
	}
	for _, r := range table.Oldest(0) {
		table.Remove(r)
	}
	if table.cost != 0 || table.records.Len() != 0 || len(table.files[1]) != 0 {
		t.Errorf("an empty table has the cost %d, %d records and %d windows", table.cost, table.records.Len(), len(table.files[1]))
	}
}

func TestRemoveKeepsNewerTwins(t *testing.T) {
	table, old := new(Table), copyOf(0, make([]byte, 2*PageSize))
	table.Add(old)
	table.Add(copyOf(1, []byte("new")))
	table.Remove(old)
	if got := table.Get(1, pages(0, 2)); got[0] != nil || got[1] == nil {
		t.Errorf("got %v, want only the second twin", got)
	}
}

func TestStores(t *testing.T) {
	hash := Hashes(4, []byte("aaaa"))[0]
	copied := &Twin{hash, []core.Piece{{Len: 4, Data: []byte("aaaa")}}}
	deleted := &Twin{hash, []core.Piece{{Len: 4, Block: &meta.BlockRef{}}}}
	stores := []rangeset.Range{{Off: 0, End: 2}, {Off: 3, End: 4}}
	for name, c := range map[string]struct {
		twin    *Twin
		current string
		want    []rangeset.Range // nil for an error
	}{
		"changed page":                  {copied, "aaba", stores},
		"truncated file":                {copied, "a", []rangeset.Range{{End: 1}}},
		"no twin":                       {nil, "aaba", []rangeset.Range{{End: 4}}},
		"compacted file":                {deleted, "aaaa", stores},
		"compacted file, changed page":  {deleted, "aaba", nil},
		"only a hash":                   {&Twin{Hash: hash}, "aaaa", stores},
		"only a hash, and changed page": {&Twin{Hash: hash}, "aaba", nil},
	} {
		got, err := Stores([]byte("xxax"), []byte(c.current), []*Twin{c.twin}, readCopies)
		if !slices.Equal(got, c.want) || (err != nil) != (c.want == nil) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, c.want)
		}
	}
}

func TestAreCurrent(t *testing.T) {
	block := &meta.BlockRef{ID: [16]byte{1}}
	table, size := new(Table), uint32(PageSize)
	table.Add(&Record{Ino: 1, Hashes: make([]uint64, 2), Pieces: []core.Piece{{Len: size + 10, Block: block, BlockOff: 5}}})
	for _, c := range []struct {
		piece core.Piece
		want  bool
	}{
		{core.Piece{Len: 10, Block: new(*block), BlockOff: size + 5}, true},
		{core.Piece{Len: 10, Block: block, BlockOff: 5}, false},
		{core.Piece{Len: 11, Block: block, BlockOff: size + 5}, false},
		{core.Piece{Len: 10, Block: &meta.BlockRef{}, BlockOff: size + 5}, false},
		{core.Piece{Len: 10}, false},
	} {
		if got := AreCurrent(table.Get(1, pages(1, 1)), []core.Piece{c.piece}); got != c.want {
			t.Errorf("%+v: got %v", c.piece, got)
		}
	}
}

func TestTheNextDaemonGetsTheTwins(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := shmstore.Create(1, check)
	check(err)
	next := func(inherit bool) *Table {
		fd, err := unix.Dup(int(store.File().Fd()))
		check(errors.Join(err, store.Close()))
		store, err = shmstore.Open(os.NewFile(uintptr(fd), "state"), 1, check)
		check(err)
		table := new(Table)
		check(table.SaveTo(store, 7, inherit))
		return table
	}
	first := next(false)
	first.Add(&Record{Ino: 1, Hashes: []uint64{1, 2, 3}, Pieces: []core.Piece{{Len: 9000, Block: &meta.BlockRef{Len: 9005, Proof: []byte("p")}, BlockOff: 5}}})
	first.Add(copyOf(1, []byte("newer")))
	first.Add(&Record{Ino: 1, Off: pages(3, 1).Off, Hashes: []uint64{4}})
	want := first.Get(1, pages(0, 5))
	if got := next(true).Get(1, pages(0, 5)); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	next(false)
	if len(next(true).Oldest(0)) != 0 {
		t.Error("twins that were not inherited have come back")
	}
	check(store.Close())
}

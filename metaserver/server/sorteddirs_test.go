package server

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/tree"
)

// wantSorted compares the pages of the root directory with its sorted ReadDir.
func (se *session) wantSorted() {
	se.w.t.Helper()
	for _, order := range []meta.ListOrder{meta.DirsFirst, meta.ByName, meta.ByPath} {
		se.wantOrder(order)
	}
}

func (se *session) wantOrder(order meta.ListOrder) {
	se.w.t.Helper()
	var got, want []string
	for _, e := range se.do(&meta.ReadDir{Dir: meta.RootIno}).(*meta.DirResult).Entries {
		want = append(want, fmt.Sprint(order.Key(e.Name, e.Attr.Mode), "\x00", e.Attr.Ino))
	}
	slices.Sort(want)
	for op, eof := (meta.ListSorted{Dir: meta.RootIno, Limit: 400, Order: order}), false; !eof; {
		page := se.do(&op).(*meta.SortedResult)
		for _, e := range page.Entries {
			op.From = order.Key(e.Name, e.Attr.Mode) + "\x00"
			got = append(got, fmt.Sprint(op.From, e.Attr.Ino))
		}
		eof = page.EOF
	}
	if !slices.Equal(got, want) {
		se.w.t.Fatalf("listed %q, want %q", got, want)
	}
}

// toggleNames adds, removes and changes the type of names whose order depends on that type.
func (se *session) toggleNames(rng *rand.Rand) {
	for range 30 {
		name := fmt.Sprint("x", rng.IntN(4), []string{"", ".a", "0"}[rng.IntN(3)])
		if se.try(&meta.Unlink{Parent: meta.RootIno, Name: name}) != nil && se.try(&meta.Rmdir{Parent: meta.RootIno, Name: name}) != nil {
			se.do(&meta.Make{Parent: meta.RootIno, Name: name, Mode: []uint32{meta.ModeDir, meta.ModeRegular}[rng.IntN(2)]})
		}
	}
}

func TestSortedListingFollowsChanges(t *testing.T) {
	need.Time(t)
	w, rng := newCold(t), rand.New(rand.NewPCG(1, 1))
	w.se.toggleNames(rng)
	w.se.wantSorted()
	for i := range meta.MaxSortedPage + 1 {
		w.se.file(fmt.Sprint("n", i))
	}
	w.se.wantSorted()
	cache := &w.srv.replicas.get(1).reader.sorted
	kept := cache.recent[0]
	names := kept.names

	w.snapshot("s")
	fork := w.open(w.fork("demo", "fork"))
	for range 3 {
		for _, se := range []*session{fork, w.se} {
			se.toggleNames(rng)
			se.wantSorted()
		}
	}
	_, err := w.mc.Rollback(w.ctx, "demo", "s")
	w.must(err)
	w.se.wantSorted()
	_, err = w.mc.Merge(w.ctx, "fork", "", false)
	w.must(err)
	w.se.wantSorted()
	if cache.recent[0] != kept || kept.names != names {
		t.Error("the directory was scanned again")
	}

	w.se.do(&meta.SetXattr{Ino: w.se.file("n5"), Name: "user.tag", Value: []byte("v")})
	page := w.se.do(&meta.ListSorted{Dir: meta.RootIno, From: "n5", Limit: 2, Xattr: "user.tag"}).(*meta.SortedResult)
	if e := page.Entries; len(e) != 2 || string(e[0].Xattr) != "v" || len(e[1].Xattr) > 0 || page.EOF {
		t.Errorf("the page is %+v", page)
	}
}

func testSortedDirs(t *testing.T, w *world) {
	var c sortedDirs
	defer func() { c.evictFromLocked(0) }()
	use := func(ino meta.Ino, names uint64) *sortedDir {
		return c.use(w.srv.replicas.get(1).group, tree.Space{Layer: 1}, &meta.Attr{Ino: ino, Size: names}, meta.ByPath)
	}
	first, second := use(1, 10), use(2, 10)
	for ino := range meta.Ino(maxSortedDirs - 1) {
		use(1, 10)
		use(3+ino, 10)
	}
	if len(c.recent) != maxSortedDirs || !slices.Contains(c.recent, first) || slices.Contains(c.recent, second) {
		t.Errorf("%d directories, or not the least recently used one was evicted", len(c.recent))
	}
	if huge := use(1000, maxSortedNames+1); !slices.Equal(c.recent, []*sortedDir{huge}) {
		t.Errorf("%d directories with one that exceeds the bound", len(c.recent))
	}
}

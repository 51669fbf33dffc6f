package tree

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Of many inodes Locate says what InSubtree says of each, however close their
// numbers are.
func TestLocate(t *testing.T) {
	w := newWorld(t)
	w.space.Bound = true // orphans remember where they were
	var sub, last meta.Ino
	for _, name := range []string{"alpha", "beta"} {
		top := w.make(meta.RootIno, name, dir).Ino
		if name == "alpha" {
			sub = top
		}
		for d := range 3 {
			parent := w.make(top, fmt.Sprint("d", d), dir).Ino
			for i := range 60 {
				f := w.make(parent, fmt.Sprint("f", i), file).Ino
				last = max(last, f)
				switch i % 12 {
				case 0: // known by other names, also outside, or only there
					w.do(&meta.Link{Ino: f, Parent: meta.RootIno, Name: fmt.Sprint(name, d, i)})
					if i%24 == 0 {
						w.do(&meta.Unlink{Parent: parent, Name: fmt.Sprint("f", i)})
					}
				case 5: // an orphan
					w.do(&meta.Unlink{Parent: parent, Name: fmt.Sprint("f", i)})
				case 7, 8: // gone
					w.do(&meta.Unlink{Parent: parent, Name: fmt.Sprint("f", i)})
					w.resolve(f)
				}
			}
		}
	}
	w.reclaim(1000)
	var all []meta.Ino
	for group := uint64(0); group <= uint64(last)>>meta.SlotBits+1; group++ {
		for slot := range uint64(80) {
			all = append(all, meta.Ino(group<<meta.SlotBits|slot))
		}
	}
	count := map[Place]int{}
	for _, step := range []int{1, 3, 8, 9, 40} {
		var inos []meta.Ino
		for i := 0; i < len(all); i += step {
			inos = append(inos, all[i])
		}
		places, err := w.space.Locate(w.tx, sub, inos)
		if err != nil || len(places) != len(inos) {
			t.Fatalf("%d places for %d inodes, %v", len(places), len(inos), err)
		}
		for i, ino := range inos {
			want := Outside
			in, err := w.space.InSubtree(w.tx, sub, ino)
			if errs.Is(err, errs.Stale) {
				want = Nowhere
			} else if err != nil {
				t.Fatal(err)
			} else if in {
				want = Inside
			}
			count[want]++
			if places[i] != want {
				t.Errorf("every %d.: inode %d is at %d, not %d", step, ino, places[i], want)
			}
		}
	}
	if len(count) != 3 {
		t.Errorf("places %v: the test tests nothing", count)
	}
	if places, err := w.space.Locate(w.tx, sub, []meta.Ino{sub}); err != nil || !slices.Equal(places, []Place{Inside}) {
		t.Errorf("a subtree is at %v of itself, %v", places, err)
	}
}

func TestPathOfFile(t *testing.T) {
	w := newWorld(t)
	outside, top := w.make(meta.RootIno, "outside", dir).Ino, w.make(meta.RootIno, "top", dir).Ino
	sub, f := w.make(top, "sub", dir).Ino, w.make(outside, "f", file).Ino
	want := func(top meta.Ino, want string) {
		t.Helper()
		res, err := w.space.Read(w.tx, &meta.PathOf{Top: top, Dir: f})
		got := ""
		if err == nil {
			got = strings.Join(res.(*meta.NamesResult).Names, "/")
		}
		if got != want || want == "" && !errs.Is(err, errs.NotExist) {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
	want(meta.RootIno, "outside/f")
	want(top, "")
	w.do(&meta.Link{Ino: f, Parent: sub, Name: "link"})
	want(top, "sub/link")
	want(outside, "f")
	w.do(&meta.Unlink{Parent: outside, Name: "f"})
	want(meta.RootIno, "top/sub/link")
}

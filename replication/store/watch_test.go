package store

import (
	"slices"
	"strings"
	"testing"
)

func TestWatch(t *testing.T) {
	s := open(t, t.TempDir())
	w := s.Watch([]byte("b"), 2)
	expect := func(want string) {
		t.Helper()
		v, written, complete, err := w.View()
		if err != nil {
			t.Fatal(err)
		}
		v.Release()
		slices.Sort(written)
		if got := strings.Join(written, " "); complete != (want != "unknown") || complete && got != want {
			t.Fatalf("written %q, complete %v; want %s", got, complete, want)
		}
	}
	expect("unknown")
	commit1(t, s, 1, "a", "1", "b1", "1", "c", "1")
	commit1(t, s, 2, "b1", "2", "b2", "2")
	expect("b1 b2")
	expect("")
	commit1(t, s, 3, "b1", "3", "b2", "3", "b3", "3")
	expect("unknown")
	expect("")
	w.Close()
	expect("unknown")
	expect("unknown")
}

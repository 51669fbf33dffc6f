package scenes

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Mount b stores past the end that its kernel knows, with no stat in between.
func TestStoreIntoGrownFile(t *testing.T) {
	s := play(t, 1)
	for i, c := range []struct{ old, grown int }{{100, 10100}, {100, 300}, {5000, 6000}, {1<<20 + 1, 3 << 20}} {
		name := fmt.Sprint("/f", i)
		want := []byte(strings.Repeat("a", c.old) + strings.Repeat("b", c.grown-c.old))
		w := s.openRW(s.a + name)
		_, err := w.Write(want[:c.old])
		s.check(err)
		r := s.openRW(s.b + name)
		s.check(shows(r.Name(), string(want[:c.old])))
		_, err = w.Write(want[c.old:])
		s.check(errors.Join(err, w.Sync()))

		mem, err := unix.Mmap(int(r.Fd()), 0, c.grown, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		s.check(err)
		for _, at := range []int{c.old + 100, c.grown - 1} {
			mem[at], want[at] = 'Z', 'Z'
		}
		s.check(errors.Join(unix.Msync(mem, unix.MS_SYNC), r.Sync(), unix.Munmap(mem)))
		s.both(func(dir string) error { return shows(dir+name, string(want)) })
	}
}

// awaitUpgrade waits until a new cluster has committed its version.
func (s *scene) awaitUpgrade() {
	s.Eventually("both groups raise their version", func() bool { return strings.Count(s.logs(), "raised the cluster version") >= 2 })
}

func TestFutureMtime(t *testing.T) {
	s := play(t, 1)
	s.awaitUpgrade()
	future := time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, writer := range []string{s.a, s.Mount("demo", "strict", "--strict")} {
		present := func(name string) {
			t.Helper()
			for _, dir := range []string{writer, s.b} {
				st, err := stat(dir + name)
				s.check(err)
				if limit := time.Now().Unix() + 60; st.Mtim.Sec > limit || st.Ctim.Sec > limit {
					t.Errorf("%s: mtime %d, ctime %d", dir+name, st.Mtim.Sec, st.Ctim.Sec)
				}
			}
		}
		s.check(write(writer+"/sub/f", "old"))
		s.check(os.Chtimes(writer+"/sub/f", future, future))
		s.check(shows(s.b+"/sub/f", "old"))
		if st, err := stat(s.b + "/sub/f"); err != nil || st.Mtim.Sec != future.Unix() || st.Ctim.Sec >= future.Unix() {
			t.Fatalf("after utimes: %+v, %v", st, err)
		}
		// The size stays and mtime goes back: b must still drop its cached page.
		_, err := s.openRW(writer + "/sub/f").WriteString("new")
		s.check(errors.Join(err, shows(s.b+"/sub/f", "new")))
		present("/sub/f")

		s.check(errors.Join(os.Chtimes(writer+"/sub/f", future, future), os.Remove(writer+"/sub/f")))
		present("/sub")
		s.check(errors.Join(os.Chtimes(writer+"/sub", future, future), write(writer+"/sub/new", "x")))
		present("/sub")
		present("/sub/new")
		s.check(os.RemoveAll(writer + "/sub"))
		present("/")
	}
}

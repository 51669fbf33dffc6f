package e2e

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
)

// copyRange repeats copy_file_range until it has copied the first n bytes of from.
func copyRange(to, from *os.File, at int64, n int) error {
	for off := int64(0); off < int64(n); {
		if got, err := unix.CopyFileRange(int(from.Fd()), &off, int(to.Fd()), &at, n-int(off), 0); got <= 0 {
			return fmt.Errorf("copy ended at %d: %w", off, err)
		}
	}
	return nil
}

func TestClone(t *testing.T) {
	const mib = 1 << 20
	cluster.Need(t)
	c := start(t, 1)
	a, requests := mountCounting(t, c, "demo", "a")
	b := c.Mount("demo", "b")
	fill := func(s string) string { return strings.Repeat(s, mib) }
	holds := func(t *testing.T, f *os.File, want string) {
		t.Helper()
		got := make([]byte, len(want)+1)
		if n, err := f.ReadAt(got, 0); string(got[:n]) != want {
			t.Errorf("%s: %d bytes %.9q, %v; want %d bytes %.9q", f.Name(), n, got, err, len(want), want)
		}
	}

	t.Run("moves no data and keeps holes", func(t *testing.T) {
		write(t, b+"/large", fill("12345"))
		noError(t, os.Truncate(b+"/large", 9*mib))
		noError(t, copyRange(openFor(t, a+"/copy", os.O_CREATE|os.O_WRONLY), openFor(t, a+"/large", os.O_RDONLY), 0, 9*mib))
		if got := requests(); got["read"]+got["write"] > 0 {
			t.Errorf("requests: %v", got)
		}
		noError(t, os.Truncate(a+"/large", 0))
		copied := openFor(t, b+"/copy", os.O_RDONLY)
		holds(t, copied, fill("12345")+fill("\x00\x00\x00\x00"))
		if hole, err := copied.Seek(0, unix.SEEK_HOLE); hole != 5*mib {
			t.Errorf("hole at %d, %v", hole, err)
		}
	})
	t.Run("small copies are written", func(t *testing.T) {
		write(t, b+"/small", "text")
		to, from := openFor(t, a+"/small2", os.O_CREATE|os.O_RDWR), openFor(t, a+"/small", os.O_RDONLY)
		_, err := unix.CopyFileRange(int(from.Fd()), nil, int(to.Fd()), nil, 1<<30, 0)
		noError(t, err)
		holds(t, to, "text")
		c.Eventually("the mount's first write is counted", func() bool { return requests()["write"] > 0 })
	})
	t.Run("buffered writes and cached pages", func(t *testing.T) {
		for i, writer := range []string{a, b} {
			source, target := fmt.Sprint("/source", i), fmt.Sprint("/target", i)
			write(t, writer+source, fill("s"))
			write(t, writer+target, "old content")
			from, to := openFor(t, a+source, os.O_RDONLY), openFor(t, a+target, os.O_WRONLY)
			readers := []*os.File{openFor(t, a+target, os.O_RDONLY), openFor(t, b+target, os.O_RDONLY)}
			for _, name := range []string{source, target} {
				_, err := openFor(t, writer+name, os.O_WRONLY).WriteString("unflushed")
				noError(t, err)
			}
			for _, at := range []int{3, 2, 5} {
				want := map[int]string{3: "unf%s", 2: "un%ss", 5: "ununf%s"}[at]
				noError(t, copyRange(to, from, int64(at), mib))
				for _, r := range readers {
					holds(t, r, fmt.Sprintf(want, "unflushed"+fill("s")[9:]))
				}
			}
		}
	})
	t.Run("opposite directions", func(t *testing.T) {
		// Each mount writes the first half of its file, and copies it to the second half of the other's.
		names, mounts := []string{"/x", "/y"}, []string{a, b}
		write(t, a+"/x", fill("00"))
		write(t, a+"/y", fill("00"))
		var wg sync.WaitGroup
		for i, dir := range mounts {
			from, to := openFor(t, dir+names[i], os.O_RDWR), openFor(t, dir+names[1-i], os.O_RDWR)
			readers := []*os.File{openFor(t, a+names[1-i], os.O_RDONLY), openFor(t, b+names[1-i], os.O_RDONLY)}
			for _, at := range []int64{0, mib / 2} { // two threads, so that writes meet a copy in flight
				wg.Go(func() {
					for round := range byte(40) {
						_, err := from.WriteAt([]byte{round}, at)
						err = errors.Join(err, copyRange(to, from, mib, mib))
						for _, r := range readers {
							var got [1]byte
							if _, readErr := r.ReadAt(got[:], mib+at); err != nil || readErr != nil || got[0] != round {
								t.Errorf("%s, round %d: read %d, %v, %v", r.Name(), round, got, err, readErr)
								return
							}
						}
					}
				})
			}
		}
		wg.Wait()
	})
	t.Run("append-only subtree of a fork", func(t *testing.T) {
		write(t, a+"/sub/file", fill("f"))
		c.Do("drive", "fork", "demo", "fork")
		dir := c.Mount("fork", "sub", "--path", "/sub", "--append-only")
		from, to := openFor(t, dir+"/file", os.O_RDONLY), openFor(t, dir+"/copy", os.O_CREATE|os.O_RDWR)
		noError(t, copyRange(to, from, 0, mib))
		if err := copyRange(to, from, 1, mib); !errors.Is(err, unix.EPERM) {
			t.Errorf("overwriting: %v", err)
		}
		holds(t, to, fill("f"))
	})
	c.Do("fsck")
}

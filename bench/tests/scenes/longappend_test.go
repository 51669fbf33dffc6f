package scenes

import (
	"bytes"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// The kernel splits a long append into pieces. No other mount's record lands between them.
func TestLongAppend(t *testing.T) {
	s := play(t, 1)
	crowd := []string{s.a, s.b, s.Mount("demo", "c"), s.Mount("demo", "d"), s.Mount("demo", "e")}
	strict, appendOnly := s.Mount("demo", "strict", "--strict"), s.Mount("demo", "append", "--append-only")
	for _, c := range []struct {
		name                 string
		long, short, readers []string
	}{
		{"leases", crowd[:1], crowd[1:2], nil},
		{"contended", crowd[:2], crowd[2:], nil},
		{"followed", crowd[:1], crowd[1:2], crowd[:3]},
		{"synchronous", []string{strict, appendOnly}, crowd[:1], []string{strict, s.b}},
	} {
		t.Run(c.name, func(t *testing.T) {
			open := func(dir string, flags int) *os.File {
				f, err := os.OpenFile(dir+"/"+c.name, flags, 0o644)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { f.Close() })
				return f
			}
			var long, others sync.WaitGroup
			var done atomic.Bool
			var records atomic.Int64
			add := func(f *os.File, size int, vectored bool) {
				if err := s.bulk(fmt.Sprint(c.name, " ", size), func() error { return appendRecord(f, size, vectored) }); err != nil {
					t.Error(err)
				}
				records.Add(1)
			}
			repeat := func(step func()) {
				others.Go(func() {
					for ; !done.Load(); time.Sleep(time.Millisecond) { // keeps the number of records small
						step()
					}
				})
			}
			const appending = os.O_CREATE | os.O_WRONLY | os.O_APPEND
			for _, dir := range c.short {
				f := open(dir, appending)
				repeat(func() { add(f, 200, false) })
			}
			for _, dir := range c.readers {
				f, buf := open(dir, os.O_RDONLY), make([]byte, 4<<20)
				repeat(func() { _, _ = f.Read(buf) }) // it is often at the end
			}
			for _, dir := range c.long {
				f := open(dir, appending)
				long.Go(func() {
					for i, size := range []int{1500000, 1500000, 3 << 20, 3 << 20, 64 << 20, 1 << 20, 1500000, 1500000} {
						add(f, size, i%2 == 1)
					}
				})
			}
			long.Wait()
			done.Store(true)
			others.Wait()
			text, err := os.ReadFile(s.b + "/" + c.name)
			if err != nil {
				t.Fatal(err)
			}
			for line := range bytes.Lines(text) {
				if !bytes.HasPrefix(line, fmt.Appendf(nil, "%d ", len(line))) {
					t.Fatalf("a line of %d bytes starts with %.12q", len(line), line)
				}
				records.Add(-1)
			}
			if n := records.Load(); n != 0 {
				t.Errorf("%d records are missing", n)
			}
		})
	}
}

// appendRecord writes a line that starts with its length, in one system call.
func appendRecord(f *os.File, size int, vectored bool) error {
	line := bytes.Repeat([]byte("x"), size)
	copy(line, fmt.Sprint(size, " "))
	line[size-1] = '\n'
	if vectored {
		_, err := unix.Writev(int(f.Fd()), [][]byte{line[:5], line[5:10], line[10:]})
		return err
	}
	_, err := f.Write(line)
	return err
}

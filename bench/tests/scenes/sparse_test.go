package scenes

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

const sparseSpan = 256 << 10

// sparseStep draws an operation. Data is never zero, so zeros mark the holes.
func sparseStep(r *rand.Rand) func(f *os.File, local bool) error {
	off, n := r.Int64N(sparseSpan), 1+r.Int64N(1<<(8+r.IntN(10)))
	data := bytes.Repeat([]byte{byte(1 + r.IntN(255))}, int(n))
	const keep, punch, zero = unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE
	modes := []uint32{0, keep, punch | keep, zero, zero | keep}
	choice := r.IntN(12)
	return func(f *os.File, local bool) error {
		switch fd := int(f.Fd()); {
		case choice > len(modes):
			_, err := f.WriteAt(data, off)
			return err
		case choice == len(modes):
			return f.Truncate(off)
		case local && modes[choice]&zero != 0: // tmpfs has no zero range
			return errors.Join(unix.Fallocate(fd, punch|keep, off, n), unix.Fallocate(fd, modes[choice]&keep, off, n))
		default:
			return unix.Fallocate(fd, modes[choice], off, n)
		}
	}
}

// checkSparse compares SEEK_DATA and SEEK_HOLE from one offset, and the content.
func checkSparse(f *os.File, want []byte, from int) error {
	for _, whence := range []int{unix.SEEK_DATA, unix.SEEK_HOLE} {
		expect := -1
		if from < len(want) {
			rest := append(slices.Clone(want[from:]), 0)
			if i := slices.IndexFunc(rest, func(b byte) bool { return (b == 0) == (whence == unix.SEEK_HOLE) }); i >= 0 {
				expect = from + i
			}
		}
		got, err := unix.Seek(int(f.Fd()), int64(from), whence)
		if got != int64(expect) || err != nil && err != unix.ENXIO {
			return fmt.Errorf("lseek(%d, %d) = %d, %v; want %d", from, whence, got, err, expect)
		}
	}
	got := make([]byte, 2*sparseSpan)
	if n, err := f.ReadAt(got, 0); err != io.EOF || !bytes.Equal(got[:n], want) {
		return fmt.Errorf("content differs: %d bytes, want %d; %v", n, len(want), err)
	}
	return nil
}

func TestSparseFiles(t *testing.T) {
	s := play(t, 1)
	s.awaitUpgrade()
	for seed := range uint64(3) {
		r, name := rand.New(rand.NewPCG(seed, 1)), fmt.Sprint("/f", seed)
		local := s.openRW(t.TempDir() + name)
		files := []*os.File{s.openRW(s.a + name), s.openRW(s.b + name)}
		for _, dir := range []string{s.a, s.b} {
			cached, err := os.Open(dir + name) // reads through the page cache
			s.check(err)
			defer cached.Close()
			files = append(files, cached)
		}
		for round := range 80 {
			// Seed 0 stays on one mount, where writes are always buffered.
			pick := func() int { return r.IntN(2) * int(min(seed, 1)) }
			writer := files[pick()]
			for range 1 + r.IntN(4) {
				step := sparseStep(r)
				s.check(errors.Join(step(local, true), step(writer, false)))
			}
			want, err := os.ReadFile(local.Name())
			s.check(err)
			if err := checkSparse(files[pick()+2*r.IntN(2)], want, r.IntN(sparseSpan)); err != nil {
				t.Fatalf("seed %d, round %d: %v", seed, round, err)
			}
		}
	}

	// A dirty page is data, and a punch removes it from the mapping.
	f := s.openRW(s.a + "/mapped")
	s.check(unix.Fallocate(int(f.Fd()), 0, 0, sparseSpan))
	mem, err := unix.Mmap(int(f.Fd()), 0, sparseSpan, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	s.check(err)
	defer unix.Munmap(mem)
	const at = 64 << 10
	mem[at] = 1
	if got, err := f.Seek(0, unix.SEEK_DATA); got != at {
		t.Errorf("SEEK_DATA beside a dirty page: %d, %v", got, err)
	}
	for _, puncher := range []*os.File{f, s.openRW(s.b + "/mapped")} {
		mem[at] = 2
		s.check(unix.Fallocate(int(puncher.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, sparseSpan))
		if mem[at] != 0 {
			t.Errorf("the mapping shows data punched through %s", puncher.Name())
		}
	}
}

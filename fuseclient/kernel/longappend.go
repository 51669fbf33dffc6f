//go:build linux

package kernel

import (
	"encoding/binary"
	"math"
	"os"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// splitAppends finds out whether a WRITE is the last of its system call, which FUSE does not say.
type splitAppends struct {
	maxWrite int
	byHandle sync.Map // the splitAppend in progress
}

type splitAppend struct {
	thread    uint32
	next, end uint64 // offsets, as the kernel counts them
}

// following returns core.WriteFile.Following for an append.
func (s *splitAppends) following(in *fuse.WriteIn) uint64 {
	stored, _ := s.byHandle.LoadAndDelete(in.Fh)
	a, ok := stored.(splitAppend)
	next := in.Offset + uint64(in.Size)
	if !ok || a.thread != in.Pid || a.next != in.Offset || a.end < next {
		// A request holds a fixed number of pages, and each buffer of a call wastes less than two.
		if int(in.Size) < s.maxWrite/2 {
			return 0
		}
		length := caller(in.Pid).writeLength()
		switch {
		case length >= uint64(in.Size):
			a = splitAppend{thread: in.Pid, end: in.Offset + min(length, math.MaxInt32)}
		case int(in.Size) > s.maxWrite-os.Getpagesize():
			return math.MaxInt32 // a full request is seldom the last
		default:
			return 0
		}
	}
	a.next = next
	if next < a.end {
		s.byHandle.Store(in.Fh, a)
	}
	return a.end - next
}

// writeLength returns how many bytes the thread's system call writes, or 0 if that is unknown.
func (t caller) writeLength() uint64 {
	call, ok := t.systemCall()
	if !ok {
		return 0
	}
	switch call.number {
	case unix.SYS_WRITE, unix.SYS_PWRITE64:
		return call.args[2]
	case unix.SYS_WRITEV, unix.SYS_PWRITEV, unix.SYS_PWRITEV2:
		return t.vectorLength(call.args[1], call.args[2])
	}
	return 0
}

// vectorLength returns the total length of the iovecs at an address in the thread's memory, or 0.
func (t caller) vectorLength(address, count uint64) (length uint64) {
	const maxCount, size, lengthAt = 1024, 16, 8
	if count == 0 || count > maxCount {
		return 0
	}
	buf := make([]byte, count*size)
	if !t.readMemory(uintptr(address), buf) {
		return 0
	}
	for ; len(buf) > 0; buf = buf[size:] {
		length += binary.NativeEndian.Uint64(buf[lengthAt:])
	}
	return length
}

// Package aio reads single pages with Linux's asynchronous I/O.
package aio

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// PageSize is the length of every read.
const PageSize = 4 << 10

// request is the kernel's struct iocb.
type request struct {
	slot                   uint64
	_                      [12]byte
	fd                     uint32
	buffer, length, offset uint64
	_                      [16]byte
}

// Event is the kernel's struct io_event: a read that has ended.
type Event struct{ Slot, _, result, _ int64 }

// Queue has a slot with an aligned buffer for each read in flight.
type Queue struct {
	context  uintptr
	memory   []byte
	requests []request
	added    []*request
	events   []Event
}

// New returns a queue with the slots 0 to depth-1.
func New(depth int) (*Queue, error) {
	memory, err := Buffer(depth * PageSize)
	if err != nil {
		return nil, err
	}
	q := &Queue{memory: memory, requests: make([]request, depth), events: make([]Event, depth)}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, uintptr(depth), uintptr(unsafe.Pointer(&q.context)), 0); errno != 0 {
		return nil, errors.Join(os.NewSyscallError("io_setup", errno), unix.Munmap(memory))
	}
	return q, nil
}

// Buffer returns memory for direct I/O, which unix.Munmap frees.
func Buffer(size int) ([]byte, error) {
	memory, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err == nil {
		_ = unix.Madvise(memory, unix.MADV_HUGEPAGE) // optional
	}
	return memory, os.NewSyscallError("mmap", err)
}

// Close waits for the reads in flight.
func (q *Queue) Close() error {
	if _, _, errno := unix.Syscall(unix.SYS_IO_DESTROY, q.context, 0, 0); errno != 0 {
		return os.NewSyscallError("io_destroy", errno)
	}
	return unix.Munmap(q.memory)
}

// Page returns the buffer of a slot.
func (q *Queue) Page(slot int) []byte { return q.memory[slot*PageSize:][:PageSize] }

// Offset returns the position of a slot's last read.
func (q *Queue) Offset(slot int) int64 { return int64(q.requests[slot].offset) }

// Add prepares a read into a free slot.
func (q *Queue) Add(slot, fd int, offset int64) {
	buffer := uintptr(unsafe.Pointer(&q.Page(slot)[0]))
	q.requests[slot] = request{slot: uint64(slot), fd: uint32(fd), buffer: uint64(buffer), length: PageSize, offset: uint64(offset)}
	q.added = append(q.added, &q.requests[slot])
}

// Submit starts the prepared reads.
func (q *Queue) Submit() error {
	for rest := q.added; len(rest) > 0; {
		n, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, q.context, uintptr(len(rest)), uintptr(unsafe.Pointer(&rest[0])))
		if errno != 0 {
			return os.NewSyscallError("io_submit", errno)
		}
		rest = rest[n:]
	}
	q.added = q.added[:0]
	return nil
}

// Wait returns the next n reads that end. A short read is an error.
func (q *Queue) Wait(n int) ([]Event, error) {
	for rest := q.events[:n]; len(rest) > 0; {
		count := uintptr(len(rest))
		got, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, q.context, count, count, uintptr(unsafe.Pointer(&rest[0])), 0, 0)
		if errno == 0 {
			rest = rest[got:]
		} else if errno != unix.EINTR {
			return nil, os.NewSyscallError("io_getevents", errno)
		}
	}
	for _, e := range q.events[:n] {
		if e.result < 0 {
			return nil, os.NewSyscallError("read", unix.Errno(-e.result))
		}
		if e.result != PageSize {
			return nil, fmt.Errorf("read %d of %d bytes at offset %d", e.result, PageSize, q.Offset(int(e.Slot)))
		}
	}
	return q.events[:n], nil
}

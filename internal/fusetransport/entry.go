package fusetransport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// From linux/fuse.h.
const (
	cmdRegister       = 1
	cmdCommitAndFetch = 2
	opNotifyReply     = 41
	inHeaderSize      = 40
	outHeaderSize     = 16

	// struct fuse_uring_req_header
	opHeaderAt    = 128
	maxOpHeader   = 128
	commitIDAt    = 264
	payloadSizeAt = 272
	headersSize   = 288
)

// An entry gives its memory back once it has been idle for trimAfter, if it has
// carried more than trimAbove bytes.
const (
	trimAfter = time.Second
	trimAbove = 16 << 10
)

// entry is a slot for one request in a queue of the kernel. It belongs to one thread.
type entry struct {
	rings *rings
	cpu   int
	ring  *uring
	// mem is a page that begins with the headers, and then the payload. The end of
	// that page has space for a message's headers, which makes the message contiguous.
	mem       []byte
	payloadAt int
	iov       [2]unix.Iovec
	used      int  // most payload bytes since the last trim
	replied   bool // to the current request
	failed    error
}

func newEntry(r *rings, cpu int) (*entry, error) {
	var set unix.CPUSet
	set.Set(cpu)
	if err := unix.SchedSetaffinity(0, &set); err != nil {
		return nil, os.NewSyscallError("sched_setaffinity", err)
	}
	e := &entry{rings: r, cpu: cpu, payloadAt: os.Getpagesize()}
	var err error
	if e.ring, err = newUring(); err != nil {
		return nil, err
	}
	// Extended attributes can exceed MaxWrite, and the kernel rounds it up to pages.
	size := 2*e.payloadAt + max(r.cfg.MaxWrite, maxWrite)
	e.mem, err = unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	if err == nil {
		err = e.ring.submit(sqe{opcode: opPollAdd, fd: int32(r.stopFD), pollEvents: unix.POLLIN})
	}
	if err != nil {
		return nil, errors.Join(err, e.close())
	}
	return e, nil
}

func (e *entry) close() error { return errors.Join(e.ring.close(), unmap(e.mem)) }

func (e *entry) command(command uint32) sqe {
	return sqe{opcode: opUringCmd, fd: int32(e.rings.device), command: command, queue: uint16(e.cpu)}
}

func (e *entry) register() error {
	e.iov[0].Base, e.iov[1].Base = &e.mem[0], &e.mem[e.payloadAt]
	e.iov[0].SetLen(headersSize)
	e.iov[1].SetLen(len(e.mem) - e.payloadAt)
	s := e.command(cmdRegister)
	s.addr, s.len = uint64(uintptr(unsafe.Pointer(&e.iov))), uint32(len(e.iov))
	return e.ring.submit(s)
}

// serve runs requests until the connection ends or is stopped.
func (e *entry) serve(added bool) error {
	if err := e.register(); err != nil {
		return err
	}
	if added {
		e.rings.kick()
	}
	for first := true; e.failed == nil; first = false {
		err := e.wait()
		if e.rings.stopped.Load() || isEnd(err) {
			return nil
		} else if err != nil && first && !added {
			e.rings.refused.Store(true)
			e.rings.cfg.Log.Warn("fuse: the kernel refused io_uring; using /dev/fuse", "err", err)
			return nil
		} else if err != nil {
			return err
		}
		e.handle()
	}
	return e.failed
}

func (e *entry) wait() error {
	if e.used > trimAbove {
		if err := e.ring.wait(trimAfter); !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		e.used = 0
		if err := unix.Madvise(e.mem[e.payloadAt:], unix.MADV_DONTNEED); err != nil {
			e.rings.cfg.Log.Warn("fuse: cannot free a request buffer", "err", err)
		}
	}
	return e.ring.wait(0)
}

func (e *entry) handle() {
	e.replied = false
	n := binary.NativeEndian
	length, payload := int(n.Uint32(e.mem)), int(n.Uint32(e.mem[payloadSizeAt:]))
	opHeader := length - inHeaderSize - payload
	if opHeader < 0 || opHeader > maxOpHeader {
		e.rings.cfg.Log.Error("fuse: malformed request", "bytes", length, "payload", payload)
	} else if n.Uint32(e.mem[4:]) != opNotifyReply { // see kick
		e.used = max(e.used, payload)
		msg := e.mem[e.payloadAt-opHeader-inHeaderSize : e.payloadAt+payload]
		copy(msg, e.mem[:inHeaderSize])
		copy(msg[inHeaderSize:], e.mem[opHeaderAt:opHeaderAt+opHeader])
		e.rings.taken(e.cpu)
		if job := e.rings.handler.Accept(msg, e); job != nil {
			job.Run()
		}
		e.rings.free[e.cpu].Add(1)
	}
	if !e.replied { // an entry is freed only by a reply
		var reply [outHeaderSize]byte
		errno := -int32(unix.EIO)
		n.PutUint32(reply[0:], outHeaderSize)
		n.PutUint32(reply[4:], uint32(errno))
		copy(reply[8:], e.mem[8:16])
		e.Send(reply[:])
	}
}

// Buffer implements Replier. The reply is built where the kernel reads it.
func (e *entry) Buffer(n int) ([]byte, func()) {
	if buf := e.mem[e.payloadAt-outHeaderSize:]; n <= len(buf) {
		return buf[:n], func() {}
	}
	return make([]byte, n), func() {}
}

// Deferrable implements Replier.
func (*entry) Deferrable() bool { return false }

// Send implements Replier.
func (e *entry) Send(reply []byte) bool {
	e.replied = true
	s := e.command(cmdCommitAndFetch)
	s.commitID = binary.NativeEndian.Uint64(e.mem[commitIDAt:])
	copy(e.mem[:outHeaderSize], reply)
	payload := reply[outHeaderSize:]
	if len(payload) > 0 && &payload[0] != &e.mem[e.payloadAt] {
		copy(e.mem[e.payloadAt:], payload)
	}
	e.used = max(e.used, len(payload))
	binary.NativeEndian.PutUint32(e.mem[payloadSizeAt:], uint32(len(payload)))
	if err := e.ring.submit(s); err != nil {
		e.failed = fmt.Errorf("reply: %w", err)
		return false
	}
	errno, completed := e.ring.peek()
	return !completed || errno == 0
}

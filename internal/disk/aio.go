//go:build linux

package disk

import (
	"runtime"
	"slices"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file uses Linux's asynchronous I/O. Unlike io_uring, containers allow it by default.

const (
	aioDepth = 32
	// maxAIOQueues bounds the process's part of fs.aio-max-nr. Queues are never destroyed, because that takes tens of milliseconds.
	maxAIOQueues = 16
)

// iocb and ioEvent are the kernel's structures. The zero opcode is a read.
type (
	iocb struct {
		data                uint64
		_                   [12]byte
		fd                  uint32
		buf, length, offset uint64
		_                   [16]byte
	}
	ioEvent struct {
		data, _   uint64
		result, _ int64
	}
)

type aioQueue struct {
	id     uintptr
	blocks [aioDepth]iocb
	list   [aioDepth]*iocb
	events [aioDepth]ioEvent
}

var (
	idleAIOQueues = make(chan *aioQueue, maxAIOQueues)
	aioSetups     atomic.Int64
)

// takeAIOQueue returns nil if all queues are busy, and so is the disk, or if the kernel gives none.
func takeAIOQueue() *aioQueue {
	select {
	case q := <-idleAIOQueues:
		return q
	default:
	}
	if aioSetups.Add(1) > maxAIOQueues {
		return nil
	}
	q := new(aioQueue)
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, aioDepth, uintptr(unsafe.Pointer(&q.id)), 0); errno != 0 {
		return nil
	}
	return q
}

// readAsync tries the direct reads, and marks those that succeed as done.
func readAsync(reads []Read) {
	if !slices.ContainsFunc(reads, func(r Read) bool { return r.Direct }) {
		return
	}
	q := takeAIOQueue()
	if q == nil {
		return
	}
	defer func() { idleAIOQueues <- q }()
	var pinner runtime.Pinner
	defer pinner.Unpin()
	var count uintptr
	for i, r := range reads {
		if !r.Direct || count == aioDepth {
			continue
		}
		file, _ := underlying(r.File)
		pinner.Pin(&r.Dst[0])
		q.blocks[count] = iocb{
			data: uint64(i), fd: uint32(file.Fd()),
			buf: uint64(uintptr(unsafe.Pointer(&r.Dst[0]))), length: uint64(len(r.Dst)), offset: uint64(r.Off),
		}
		q.list[count] = &q.blocks[count]
		count++
	}
	pending, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, q.id, count, uintptr(unsafe.Pointer(&q.list)))
	if errno != 0 {
		return
	}
	for pending > 0 {
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, q.id, pending, pending, uintptr(unsafe.Pointer(&q.events)), 0, 0)
		if errno == unix.EINTR {
			continue
		} else if errno != 0 { // only for invalid arguments; the disk might still write to the buffers
			panic("io_getevents: " + errno.Error())
		}
		for _, e := range q.events[:n] {
			reads[e.data].done = e.result == int64(len(reads[e.data].Dst))
		}
		pending -= n
	}
}

package fusetransport

import (
	"sync"
	"sync/atomic"

	"agentdrive/internal/procs"
)

// maxWrite is the largest READ or WRITE that a connection may ask for.
const maxWrite = 1 << 20

// buffers are those that requests pass through. Connections share them: an idle
// one keeps none.
type buffers struct {
	// readBufs are free, and hold a largest request. A sync.Pool would make one for each slot of the
	// scheduler and again after collections, which takes as long as hundreds of requests.
	readBufs  chan *readBuffer
	spare     sync.Pool // of the free buffers that readBufs has no space for
	readSize  int
	replyBufs [len(replyClasses)]sync.Pool
}

// readBuffer receives a request. Its reader uses it, and perhaps the job: see Replier.Retain.
type readBuffer struct {
	bytes []byte
	users atomic.Int32
}

// replyBuffer is an element of replyBufs. It keeps its function, so that a request allocates none.
type replyBuffer struct {
	bytes []byte
	free  func()
}

// replyClasses are the sizes of reply buffers; the last holds the largest.
var replyClasses = [...]int{4096 + 1024, 64<<10 + 1024, 256<<10 + 1024, maxWrite + 1024}

// largeBuffers are for connections with the largest requests, nearly all.
var largeBuffers = sync.OnceValue(func() *buffers { return newBuffers(maxWrite) })

func buffersFor(write int) *buffers {
	if write == maxWrite {
		return largeBuffers()
	}
	return newBuffers(write)
}

func newBuffers(write int) *buffers {
	b := &buffers{readBufs: make(chan *readBuffer, 2*procs.Available()+2), readSize: write + 8192}
	for i, n := range replyClasses {
		pool := &b.replyBufs[i]
		pool.New = func() any {
			r := &replyBuffer{bytes: make([]byte, n)}
			r.free = func() { pool.Put(r) }
			return r
		}
	}
	return b
}

func (b *buffers) getReadBuf() *readBuffer {
	buf := b.unusedReadBuf()
	buf.users.Store(1)
	return buf
}

func (b *buffers) unusedReadBuf() *readBuffer {
	select {
	case buf := <-b.readBufs:
		return buf
	default:
	}
	if buf, ok := b.spare.Get().(*readBuffer); ok {
		return buf
	}
	const page, writeHeader = 4096, 80
	// A page fault in read(2) fails once the process is killed, and the kernel then
	// answers the request with EIO instead of leaving it to the next daemon.
	buf := make([]byte, page-writeHeader+b.readSize)
	for i := 0; i < len(buf); i += page {
		buf[i] = 1
	}
	return &readBuffer{bytes: buf[page-writeHeader:]} // the data of a WRITE is aligned, and so faster to copy
}

func (b *buffers) putReadBuf(buf *readBuffer) {
	if buf.users.Add(-1) > 0 {
		return
	}
	select {
	case b.readBufs <- buf:
	default:
		b.spare.Put(buf)
	}
}

// Retain returns the bytes of part, a part of the message, in memory that is valid until free
// is called. Only Handler.Accept may call it. A short part is copied, so that a request that
// waits does not hold a whole read buffer.
func (r Replier) Retain(part []byte) (kept []byte, free func()) {
	if len(part) < r.pool.readSize/4 {
		kept, free = r.pool.replyBuf(len(part))
		return kept[:copy(kept, part)], free
	}
	r.from.users.Add(1)
	return part, func() { r.pool.putReadBuf(r.from) }
}

// replyBuf returns a buffer of at least n bytes and what gives it back.
func (b *buffers) replyBuf(n int) ([]byte, func()) {
	for i, size := range replyClasses {
		if n <= size {
			r := b.replyBufs[i].Get().(*replyBuffer)
			return r.bytes, r.free
		}
	}
	return make([]byte, n), func() {}
}

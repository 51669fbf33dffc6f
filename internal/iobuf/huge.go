package iobuf

import (
	"math/bits"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/internal/sys"
)

// Large buffers are outside Go's heap. There they would let garbage grow to their own size between
// collections, and a burst of small allocations would empty their pool.

// keepTime is how long an unused buffer stays in its pool, at least.
const keepTime = 30 * time.Second

var hugePools [bits.UintSize]hugePool

// hugePool has the buffers of one size. Safe for concurrent use.
type hugePool struct {
	mu        sync.Mutex // guards the fields; leaf
	free      []*Buffer  // the last used one comes last
	unused    int        // how many of those have been free since trimmedAt
	trimmedAt time.Time
	vacant    [][]byte // addresses without memory. They stay mapped, so that a stray read cannot crash the process
}

func (p *hugePool) get(size int) *Buffer {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.free) - 1; n >= 0 {
		b := p.free[n]
		p.free, p.unused = slices.Delete(p.free, n, n+1), min(p.unused, n)
		return b
	}
	if p.trimmedAt.IsZero() {
		p.trimmedAt = time.Now()
		p.trimAfterCollection()
	}
	if len(p.vacant) == 0 {
		memory, err := unix.Mmap(-1, 0, size+hugePage, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
		if err != nil {
			return &Buffer{whole: make([]byte, size)}
		}
		sys.AdviseHugePages(memory)
		p.vacant = append(p.vacant, memory[-address(memory)%hugePage:][:size])
	}
	b := &Buffer{whole: p.vacant[len(p.vacant)-1]}
	p.vacant = p.vacant[:len(p.vacant)-1]
	runtime.AddCleanup(b, p.vacate, b.whole)
	return b
}

func (p *hugePool) put(b *Buffer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free = append(p.free, b)
}

// vacate takes the addresses of a buffer that has become garbage.
func (p *hugePool) vacate(memory []byte) {
	discard(memory)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.vacant = append(p.vacant, memory)
}

func discard(memory []byte) { _ = unix.Madvise(memory, unix.MADV_DONTNEED) } // otherwise the memory stays

// trimAfterCollection needs no timer, because even an idle process collects garbage every two minutes.
func (p *hugePool) trimAfterCollection() {
	runtime.AddCleanup(new([32]byte), func(p *hugePool) {
		p.trim(time.Now())
		p.trimAfterCollection()
	}, p)
}

// trim drops the buffers that have not been used for keepTime.
func (p *hugePool) trim(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.trimmedAt) < keepTime {
		return
	}
	for _, b := range p.free[:p.unused] {
		discard(b.whole)
	}
	p.free = slices.Delete(p.free, 0, p.unused)
	p.unused, p.trimmedAt = len(p.free), now
}

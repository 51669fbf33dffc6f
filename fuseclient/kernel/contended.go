//go:build linux

package kernel

import (
	"bytes"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/metaserver/meta"
)

// contendedDirs saves round trips in directories that many mounts change, of which nothing but
// the permissions can be cached.
type contendedDirs struct {
	contendedInodes

	lastCaller atomic.Pointer[syscallFile] // the garbage collector closes the last one

	mu       sync.Mutex // guards listings; leaf
	listings map[uint64]listingRest
}

// contendedInodes are the inodes whose last attributes came with core.Answer.Contended. That is only
// a hint, so inodes that share a slot may replace each other.
type contendedInodes struct {
	recent [dirSlots]atomic.Uint64
}

// listingRest is what a directory handle has fetched and not returned yet.
type listingRest struct {
	cookie uint64 // at which it continues
	page   meta.DirResult
}

// contendedPage is how many names of a contended directory are fetched at once.
const contendedPage = 1024

const dirSlots = 256

// dirSlot is a Fibonacci hash below dirSlots.
func dirSlot(dir meta.Ino) uint8 { return uint8(uint64(dir) * 0x9e3779b97f4a7c15 >> 56) }

func (c *contendedInodes) slot(ino meta.Ino) *atomic.Uint64 { return &c.recent[dirSlot(ino)] }

func (c *contendedInodes) has(ino meta.Ino) bool { return c.slot(ino).Load() == uint64(ino) }

// note records core.Answer.Contended.
func (c *contendedInodes) note(ino meta.Ino, contended bool) {
	if contended {
		c.slot(ino).Store(uint64(ino))
	} else {
		c.take(ino)
	}
}

// take removes an inode, and reports whether it was there.
func (c *contendedInodes) take(ino meta.Ino) bool { return c.slot(ino).CompareAndSwap(uint64(ino), 0) }

// keepRest stores the entries of a page after the first given ones, and its end. All directories
// that a daemon of an earlier release opened have handle 0, so that keeps nothing.
func (c *contendedDirs) keepRest(handle uint64, page *meta.DirResult, given int) {
	if handle == 0 || given == 0 || given == len(page.Entries) && !page.EOF {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.listings == nil {
		c.listings = map[uint64]listingRest{}
	}
	c.listings[handle] = listingRest{page.Entries[given-1].Cookie, meta.DirResult{Entries: page.Entries[given:], EOF: page.EOF}}
}

// takeRest removes what a handle has stored, and returns it if it continues at cookie.
func (c *contendedDirs) takeRest(handle, cookie uint64) *meta.DirResult {
	c.mu.Lock()
	defer c.mu.Unlock()
	rest, ok := c.listings[handle]
	delete(c.listings, handle)
	if !ok || rest.cookie != cookie {
		return nil
	}
	return &rest.page
}

// pathCall returns a thread's system call, if it uses no attribute of a directory but
// its mode and owner. FUSE does not say why it wants attributes.
func (c *contendedDirs) pathCall(t caller) (systemCall, bool) {
	last := c.lastCaller.Load()
	if last == nil || last.thread != t {
		file, err := os.Open(t.path("syscall"))
		if err != nil {
			return systemCall{}, false
		}
		defer last.close()
		last = &syscallFile{t, file}
		c.lastCaller.Store(last)
	}
	var text [256]byte
	// The request can arrive before the thread has gone to sleep on it.
	for start := time.Now(); time.Since(start) < applyTime; nanosleep(fastPoll) {
		n, err := last.file.ReadAt(text[:], 0)
		if err != io.EOF {
			c.lastCaller.CompareAndSwap(last, nil) // the thread may have ended, and its id been reused
			return systemCall{}, false
		}
		if !bytes.HasPrefix(text[:n], []byte("running")) {
			return parsePathCall(string(text[:n]))
		}
	}
	return systemCall{}, false
}

// parsePathCall reads /proc/TID/syscall, if that shows one of pathCalls. A worker of io_uring shows
// the last call of the thread that started it, but without a stack pointer and program counter.
func parsePathCall(text string) (systemCall, bool) {
	call, ok := parseSystemCall(text)
	return call, ok && slices.Contains(pathCalls, call.number) && !strings.HasSuffix(text, " 0x0 0x0\n")
}

// syscallFile is /proc/TID/syscall. Opening it costs more than reading it.
type syscallFile struct {
	thread caller
	file   *os.File
}

func (s *syscallFile) close() {
	if s != nil {
		s.file.Close()
	}
}

// pathCalls are the system calls that use paths, and return no attributes.
var pathCalls = append([]int{
	unix.SYS_OPENAT, unix.SYS_OPENAT2, unix.SYS_MKDIRAT, unix.SYS_MKNODAT, unix.SYS_UNLINKAT, unix.SYS_RENAMEAT2, unix.SYS_LINKAT,
	unix.SYS_SYMLINKAT, unix.SYS_READLINKAT, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2, unix.SYS_CHDIR,
}, olderPathCalls...)

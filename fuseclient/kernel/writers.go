//go:build linux

package kernel

import (
	"slices"
	"sync"

	"agentdrive/metaserver/meta"
)

// WriterLister is a Notifier that knows the kernel's handles. A Mount's Notifier is one.
type WriterLister interface {
	// Writers returns a use for each of the ascending files that is open for writing. That
	// includes writable mappings, which keep their handle. A directory counts if it is open or a
	// working directory, which takes a scan of /proc.
	Writers(files []meta.Ino) []meta.FileUse
}

// writeHandles are the open handles that can write.
type writeHandles struct {
	mu sync.Mutex              // guards m; leaf
	m  map[uint64]meta.FileUse // by handle, without its flags
}

func (w *writeHandles) add(fh uint64, ino meta.Ino, pid uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.m == nil {
		w.m = map[uint64]meta.FileUse{}
	}
	w.m[fh/handleStep] = meta.FileUse{Ino: ino, Kind: meta.UseWriting, PID: pid}
}

func (w *writeHandles) remove(fh uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.m, fh/handleStep)
}

// Writers implements WriterLister.
func (c *conn) Writers(files []meta.Ino) []meta.FileUse {
	uses := c.usedDirs(files)
	c.writers.mu.Lock()
	defer c.writers.mu.Unlock()
	listed := map[meta.Ino]bool{}
	for _, use := range c.writers.m {
		if _, asked := slices.BinarySearch(files, use.Ino); asked && !listed[use.Ino] {
			uses, listed[use.Ino] = append(uses, use), true
		}
	}
	return uses
}

// noteHandle records a new handle, also for the next daemon.
func (c *conn) noteHandle(fh, node uint64, writes bool, pid uint32) {
	if writes {
		c.writers.add(fh, c.ino(node), pid)
	}
	c.saved.handle(fh, node, writes, pid)
}

func (c *conn) forgetHandle(fh uint64) {
	c.sharer.Release(fh)
	c.writers.remove(fh)
	c.saved.remove(handleKey(fh))
}

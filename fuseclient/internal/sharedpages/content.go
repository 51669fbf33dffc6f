//go:build linux

package sharedpages

import (
	"strconv"
	"syscall"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Answer answers a request of the content mount, in which a file's name is its inode number.
// If the result is a *core.FilePlan, the Source fetches its bytes.
func (p *Pages) Answer(call Call, op any) (core.Answer, Source) {
	const forever = core.Time(10 * 365 * 24 * time.Hour)
	<-p.resumed
	var ino meta.Ino
	switch op := op.(type) {
	case *meta.GetAttr:
		ino = op.Ino
	case core.ReadFile:
		ino = op.Ino
	case *meta.Lookup:
		n, _ := strconv.ParseUint(op.Name, 10, 64)
		ino = meta.Ino(n)
	default:
		return core.Answer{Err: errs.E("kernel.content", errs.Unsupported, "", nil)}, Source{}
	}
	p.mu.Lock()
	a, f := core.Answer{Err: errContentChanged}, p.files[ino]
	switch _, isLookup := op.(*meta.Lookup); {
	case ino == meta.RootIno:
		a = core.Answer{Result: &meta.AttrResult{Attr: meta.Attr{Ino: ino, Mode: meta.ModeDir | 0o500, Nlink: 2}}, Cache: core.Cache{Attr: forever}}
	case f != nil && isLookup:
		f.lookups++
		a = core.Answer{Result: &meta.EntryResult{Attr: f.attr(&f.first)}, Cache: core.Cache{Entry: forever}}
	case f != nil:
		p.mu.Unlock()
		return f.serve(call, op)
	}
	call.Answered(&a, false)
	p.mu.Unlock()
	return a, Source{}
}

// Forget records that the kernel has dropped n references to a content file.
func (p *Pages) Forget(ino meta.Ino, n uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.files[ino]; f != nil {
		f.lookups -= min(n, f.lookups)
		f.removeIfUnused()
	}
}

// OpenContent reports whether an OPEN of the content mount is allowed. The kernel opens a content file once for each
// handle that passes through, on the same thread. mayWrite says whether that first handle may be writable.
func (p *Pages) OpenContent(o Open, mayWrite func(handle uint64) bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.backing[o.Handle] != nil { // the request was delivered again
		return true
	}
	h := p.expected[o.Thread]
	if h == nil || h.share.Content != o.Ino || o.Flags&syscall.O_ACCMODE != syscall.O_RDONLY && !mayWrite(h.front) {
		return false
	}
	delete(p.expected, o.Thread)
	h.thread, h.backing, p.backing[o.Handle] = 0, o.Handle, h
	h.save()
	return true
}

// ReleaseContent closes a handle of a content file. A mapping keeps that handle open, but not the one that passes through.
func (p *Pages) ReleaseContent(handle uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if h := p.backing[handle]; h != nil {
		delete(p.backing, handle)
		h.backing = 0
		h.releaseIfUnused()
	}
}

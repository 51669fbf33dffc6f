package sim

import (
	"errors"
	"iter"
	"slices"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"

	client_core "agentdrive/fuseclient/core"
)

// process makes one system call after the other. It is a coroutine, which runs only while an event
// waits for it. After an error its calls do nothing, except those that unlock or close.
type process struct {
	k     *kernel
	owner uint64 // of its locks
	err   error

	yield  func(struct{}) bool
	resume func() (struct{}, bool)
	stop   func() // nil while it is idle
}

var (
	errRunOver   = errors.New("the run is over")
	errBeyondEnd = errors.New("the page is beyond the end of the file")
)

// start runs work, unless the process is busy.
func (p *process) start(work func()) {
	if p.stop != nil {
		return
	}
	p.k.apps++
	p.resume, p.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil && r != errRunOver {
				panic(r)
			}
		}()
		p.yield, p.err = yield, nil
		work()
		p.k.apps--
		p.stop = nil
	})
	p.resume()
}

// sleepUntil returns soon after wake is called.
func (p *process) sleepUntil(begin func(wake func())) {
	begin(func() { p.k.c.w.after(span(p.k.c.rng, 0, 500*us), func() { p.resume() }) })
	if !p.yield(struct{}{}) {
		panic(errRunOver)
	}
}

func (p *process) sleep(d int64) { p.sleepUntil(func(wake func()) { p.k.c.w.after(d, wake) }) }

// call makes a system call, unless an earlier one has failed.
func (p *process) call(body func(a *app, done func(error))) {
	if p.err != nil {
		return
	}
	p.sleepUntil(func(wake func()) {
		a := p.k.begin()
		body(a, func(err error) {
			p.err = err
			a.end()
			wake()
		})
	})
}

// request is a system call that consists of one upcall.
func (p *process) request(h *handle, op any) (result any) {
	p.call(func(_ *app, done func(error)) {
		p.k.issue(op, func(a client_core.Answer) {
			result = a.Result
			done(a.Err)
		}, h.ref)
	})
	return result
}

// try makes calls whatever has failed before. It returns their error, and keeps the earlier one.
func (p *process) try(calls func()) (err error) {
	p.err, err = nil, p.err
	calls()
	p.err, err = err, p.err
	return err
}

// open opens or creates a file in the root.
func (p *process) open(name string) (h *handle) {
	k, root := p.k, p.k.refs[p.k.root]
	for attempt := 0; h == nil && p.err == nil; attempt++ {
		p.call(func(a *app, done func(error)) {
			a.walk(root, name, func(r *ref, err error) {
				switch {
				case r != nil:
					k.open(r)
					h = k.handles[len(k.handles)-1]
				case err == nil && attempt == 2: // the first change after a lost session may fail
					err = errs.E("open", errs.IO, "the file could not be created", nil)
				case err == nil:
					k.make(root, &meta.Make{Parent: root.ino, Name: name, Mode: meta.ModeRegular | 0o644}).whenEnded(func() { done(nil) })
					return
				}
				done(err)
			})
		})
	}
	return h
}

func (p *process) unlink(name string) {
	p.call(func(_ *app, done func(error)) {
		k := p.k
		k.remove(k.refs[k.root], name, &meta.Unlink{Parent: k.root, Name: name}).whenEnded(func() { done(nil) })
	})
}

// close accepts nil. beforeRelease, unless it is nil, is the adapter's part of the RELEASE.
func (p *process) close(h *handle, beforeRelease func()) {
	if h == nil {
		return
	}
	p.sleepUntil(func(wake func()) { p.k.sync(h, client_core.Flush{Ino: h.ref.ino}, wake) })
	p.setLock(h, meta.FileLock{Owner: p.owner, End: meta.LockEOF}, false)
	if beforeRelease != nil {
		beforeRelease()
	}
	p.k.release(h)
}

func (p *process) setLock(h *handle, l meta.FileLock, wait bool) {
	l.Ino = h.ref.ino
	send := func() { p.request(h, &meta.SetLock{Lock: l, Wait: wait}) }
	if l.Kind == meta.Unlocked {
		_ = p.try(send) // the lock is gone either way
	} else {
		send()
	}
}

// size is fstat(2), in units.
func (p *process) size(h *handle) (units uint32) {
	p.call(func(a *app, done func(error)) {
		a.getattr(h.ref, func(attr *meta.Attr, err error) {
			if err == nil {
				units = uint32(attr.Size / unit)
			}
			done(err)
		})
	})
	return units
}

// read is pread(2) of one unit. It returns zeros beyond the end of the file.
func (p *process) read(h *handle, u uint32) page {
	if u >= p.size(h) {
		return make(page, unit)
	}
	return p.load(h, u)
}

// load reads one unit through a mapping.
func (p *process) load(h *handle, u uint32) page {
	content := make(page, unit)
	p.call(func(a *app, done func(error)) {
		a.touch(h, u, func(found page, err error) {
			copy(content, found)
			done(err)
		})
	})
	return content
}

// touch gives the content of a unit. The kernel may have dropped a page already that it has just read.
func (a *app) touch(h *handle, u uint32, fn func(page, error)) {
	k, r := a.k, h.ref
	k.pagesFree(r, u, u+1, func() {
		switch {
		case uint64(u)*unit >= r.attr.Size:
			fn(nil, errBeyondEnd)
		case r.pages[u] != nil:
			fn(r.pages[u], nil)
		default:
			k.lockPages(r, u, u+1, func() {
				a.fetch(h, u, u+1, func(data []byte, err error) {
					if err == nil && len(data) == 0 {
						err = errBeyondEnd
					}
					fn(data, err)
				})
			})
		}
	})
}

// store changes the units [from, to) through a mapping.
func (p *process) store(h *handle, from, to uint32, change func(page)) {
	p.call(func(a *app, done func(error)) {
		if r := h.ref; to-from > 1 && r.pages[from] == nil { // Linux reads around a fault
			a.k.lockPages(r, from, to, func() { a.fetch(h, from, to, func([]byte, error) { a.storeUnits(h, from, to, change, done) }) })
		} else {
			a.storeUnits(h, from, to, change, done)
		}
	})
}

func (a *app) storeUnits(h *handle, u, end uint32, change func(page), done func(error)) {
	k, r := a.k, h.ref
	if u == end {
		if !k.c.w.plan.lazyPages {
			k.writeBackLater(r)
		}
		done(nil)
		return
	}
	a.touch(h, u, func(_ page, err error) {
		switch {
		case err != nil:
			done(err)
		case r.pages[u] == nil || r.locked[u] != 0:
			a.storeUnits(h, u, end, change, done)
		case r.isWriting(u, u+1):
			r.maps.settled = append(r.maps.settled, func() { a.storeUnits(h, u, end, change, done) })
		default:
			change(r.pages[u])
			r.markDirty(u)
			a.storeUnits(h, u+1, end, change, done)
		}
	})
}

// write is pwrite(2) of whole units.
func (p *process) write(h *handle, off uint32, data []byte) {
	p.call(func(a *app, done func(error)) {
		k, r, end := a.k, h.ref, off+uint32(len(data)/unit)
		a.lockExcl(func() {
			k.lockPages(r, off, end, func() {
				k.issue(client_core.WriteFile{Ino: r.ino, Off: uint64(off) * unit, Data: slices.Clone(data)}, func(ans client_core.Answer) {
					if ans.Err == nil {
						k.wrote(r, end)
					}
					k.fillPages(r, off, data, ans.Err)
					done(ans.Err)
				}, r)
			})
		}, r)
	})
}

// empty is ftruncate(2) to size 0.
func (p *process) empty(h *handle) {
	p.call(func(_ *app, done func(error)) {
		p.k.setattr(h.ref, &meta.SetAttr{Ino: h.ref.ino, Set: meta.SetSize}, func() func(client_core.Answer) {
			return func(a client_core.Answer) { done(a.Err) }
		})
	})
}

// sync is fsync(2) or msync(2).
func (p *process) sync(h *handle) {
	p.call(func(_ *app, done func(error)) { p.k.clean(h.ref, 0, ^uint32(0), func() { done(nil) }) })
	p.request(h, client_core.Fsync{Ino: h.ref.ino})
}

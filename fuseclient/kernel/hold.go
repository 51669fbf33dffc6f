package kernel

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// Something may be mounted inside this file system. The kernel takes it away, in
// all mount namespaces and without a word, when a name on the way to it is dropped:
// by INVAL_ENTRY, by an epoch, by a LOOKUP that fails or finds another inode, by a
// listing that does. What is written there then lands in the directory beneath.
//
// So the names on the way are held. They stand for their directories as long as the
// Hold lasts, whatever becomes of them elsewhere: LOOKUP is answered from here, no
// notification names them, listings do not say what they are. And there are no
// epochs; the Backend gives names accordingly (core.LoneNames).

// Hold keeps the way to a directory.
type Hold struct {
	c      *conn
	label  string
	way    []*held
	spares bool // it keeps epochs from being told
	once   sync.Once
	told   chan struct{} // see Release
}

func newHold(c *conn, label string) *Hold {
	return &Hold{c: c, label: label, told: make(chan struct{})}
}

// Label returns what HoldAs was given.
func (h *Hold) Label() string { return h.label }

// held is a name that stands. Its fields but attr are guarded by holds.mu.
type held struct {
	at   spot
	attr meta.Attr // when it was first held; never believed but for the type
	n    int       // Holds that need it
}

// spot is a name in a directory.
type spot struct {
	dir  uint64 // node
	name string
}

// holds are the names held in a connection.
type holds struct {
	turn chan struct{} // holds one; who takes it may use lone
	lone bool          // the Backend was told of LoneNames
	some atomic.Bool   // names is not empty

	inherited []*Hold // from the previous daemon; constant once requests are served

	mu     sync.Mutex // guards names and what they hold; a leaf
	names  map[spot]*held
	active map[*Hold]bool
	saved  *saved

	// epochs guards spare, and is held for reading while an epoch is told, which
	// takes 250 ms at most: nothing is mounted inside before the last is over.
	epochs sync.RWMutex
	spare  int // Holds that keep epochs from being told
}

// heldLife is how long the kernel believes a held name without asking. Nothing is
// waited for when the Hold ends, if a reply is being applied just then.
const heldLife = time.Second

// longestLife is that of any name that the Backend gives (C3).
const longestLife = 10 * time.Second

func newHolds() *holds {
	h := &holds{turn: make(chan struct{}, 1), names: map[spot]*held{}, active: map[*Hold]bool{}}
	h.turn <- struct{}{}
	return h
}

// Hold keeps the directory dir, to which the names lead from the root, and all
// above it, where they are: something is about to be mounted there. The kernel knows
// the directory. It must be looked up once more before that, for what the kernel knew
// of names is dropped. errs.Stale: the names lead elsewhere; dir 0 is any.
func (m *Mount) Hold(ctx context.Context, names []string, dir meta.Ino) (*Hold, error) {
	return m.HoldAs(ctx, "", names, dir)
}

// HoldAs is Hold with a label by which the next daemon recognises it.
func (m *Mount) HoldAs(ctx context.Context, label string, names []string, dir meta.Ino) (*Hold, error) {
	const op = "kernel.hold"
	c := m.conn
	select {
	case <-c.holds.turn:
	case <-ctx.Done():
		return nil, errs.E(op, errs.Timeout, "another mount inside this one", ctx.Err())
	}
	defer func() { c.holds.turn <- struct{}{} }()
	if c.isDead() {
		return nil, errs.E(op, errs.Expired, "the mount has ended", nil)
	}
	h := newHold(c, label)
	call := NewCall(ctx.Done(), 0)
	err := h.take(call, names, dir)
	if err == nil {
		c.holds.lone = true
		err = c.backend.Do(call, core.LoneNames{On: true}).Err
	}
	if err != nil {
		h.drop()
		c.tellLone()
		return nil, err
	}
	h.spare()
	return h, nil
}

// holdStanding is Hold where something is mounted already. It waits for no turn, for
// an invalidation may wait for it.
func (c *conn) holdStanding(call *Call, names []string) (*Hold, error) {
	h := newHold(c, "")
	if err := h.take(call, names, 0); err != nil {
		h.drop()
		return nil, err
	}
	h.spare()
	c.note(c.tellLoneInTurn)
	return h, nil
}

func (c *conn) tellLoneInTurn() {
	select {
	case <-c.holds.turn:
		c.tellLone()
		c.holds.turn <- struct{}{}
	case <-c.gone:
	}
}

// take finds the directories and holds their names.
func (h *Hold) take(call *Call, names []string, dir meta.Ino) error {
	const op = "kernel.hold"
	at := h.c.root
	for _, name := range names {
		if a := h.c.holds.find(h.c.node(at), name); a != nil {
			h.way = append(h.way, h.c.holds.add(spot{h.c.node(at), name}, *a))
			at = a.Ino
			continue
		}
		a := h.c.backend.Do(call, &meta.Lookup{Parent: at, Name: name})
		if a.Err != nil {
			return a.Err
		}
		r, ok := a.Result.(*meta.EntryResult)
		if !ok {
			return errs.E(op, errs.IO, "backend answered with another type of result", nil)
		}
		h.way = append(h.way, h.c.holds.add(spot{h.c.node(at), name}, r.Attr))
		at = r.Attr.Ino
		h.c.backend.Forget(at, 1) // the kernel has references of its own
	}
	if at != dir && dir != 0 || len(names) == 0 {
		return errs.E(op, errs.Stale, "/"+strings.Join(names, "/")+" is another directory now", nil)
	}
	return nil
}

// Release lets the names go: from now on they stand for what the drive says. The
// channel is closed when the kernel knows.
func (h *Hold) Release() (told <-chan struct{}) {
	h.once.Do(func() {
		<-h.c.holds.turn
		free := h.drop()
		h.c.tellLone()
		h.c.holds.turn <- struct{}{}
		// Merely expired: they may be what they were, and somebody's working directory.
		if !h.c.note(func() {
			defer close(h.told)
			for _, s := range free {
				h.c.tell(expireEntryMessage(s.dir, s.name))
			}
		}) {
			close(h.told)
		}
	})
	return h.told
}

// drop uncounts the names and returns those that nobody else holds.
func (h *Hold) drop() (free []spot) {
	t := h.c.holds
	t.mu.Lock()
	for _, x := range h.way {
		if x.n--; x.n > 0 {
			continue
		}
		if t.names[x.at] == x {
			delete(t.names, x.at)
		}
		free = append(free, x.at)
	}
	t.some.Store(len(t.names) > 0)
	h.way = nil
	delete(t.active, h)
	t.saveLocked()
	t.mu.Unlock()
	if h.spares {
		t.epochs.Lock()
		t.spare--
		t.epochs.Unlock()
	}
	return free
}

// spare keeps epochs from being told from now on.
func (h *Hold) spare() {
	t := h.c.holds
	t.mu.Lock()
	t.active[h] = true
	t.saveLocked()
	t.mu.Unlock()
	t.epochs.Lock()
	defer t.epochs.Unlock()
	t.spare++
	h.spares = true
}

// tellLone tells the Backend whether something is mounted inside, with the turn.
func (c *conn) tellLone() {
	for c.holds.lone != c.holds.some.Load() {
		c.holds.lone = !c.holds.lone
		a := c.backend.Do(nil, core.LoneNames{On: c.holds.lone})
		if a.Err != nil && !errs.Is(a.Err, errs.Expired) {
			c.log.Warn("fuse: a mount inside this one makes others wait", "err", a.Err)
		}
	}
}

// spares reports whether epochs are no longer told.
func (t *holds) spares() bool {
	if !t.beginEpoch() {
		return true
	}
	t.epochs.RUnlock()
	return false
}

// beginEpoch takes epochs for reading, unless none may be told.
func (t *holds) beginEpoch() bool {
	t.epochs.RLock()
	if t.spare > 0 {
		t.epochs.RUnlock()
		return false
	}
	return true
}

func (t *holds) add(at spot, a meta.Attr) *held {
	t.mu.Lock()
	defer t.mu.Unlock()
	x := t.names[at]
	if x == nil {
		x = &held{at: at, attr: a}
		t.names[at] = x
		t.some.Store(true)
	}
	x.n++
	return x
}

// find returns what a name is held as, or nil.
func (t *holds) find(dir uint64, name string) *meta.Attr {
	if !t.some.Load() {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if x := t.names[spot{dir, name}]; x != nil {
		return &x.attr
	}
	return nil
}

// keeps reports whether a directory is held under some name.
func (t *holds) keeps(dir meta.Ino) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, x := range t.names {
		if x.attr.Ino == dir {
			return true
		}
	}
	return false
}

// moved follows a rename of this mount: what is mounted below moves along. The
// kernel refuses to move the mount point itself.
func (t *holds) moved(from, to spot, exchange bool) {
	if !t.some.Load() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	a, b := t.names[from], t.names[to]
	delete(t.names, from)
	delete(t.names, to)
	if a != nil {
		a.at = to
		t.names[to] = a
	}
	if b != nil && exchange {
		b.at = from
		t.names[from] = b
	}
	if a != nil || b != nil {
		t.saveLocked()
	}
}

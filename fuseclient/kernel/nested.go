package kernel

import (
	"context"
	"strings"
	"sync"
	"time"

	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
)

// nested finds what others have mounted inside this file system, wherever: a bind
// mount of this host, or a volume that a container has within a directory of the
// drive. Nobody tells of it. So it is looked for now and then, and before the kernel is
// told to drop what it may stand on.
type nested struct {
	mu    sync.Mutex // guards the fields; held while mounts are listed, and above the locks of holds
	dev   string     // of this file system; "": who mounts inside holds the way himself
	blind bool       // the kernel does not list mounts
	table procfs.Everywhere
	known map[mountKey]uint32 // mounts and the look that has seen them last
	looks uint32
	holds map[mountKey]*Hold
}

// mountKey is a mount in a namespace.
type mountKey struct{ space, id uint64 }

// lookLimit bounds how long the way to a mount is looked up; it is known, as a rule.
const lookLimit = 2 * time.Second

// lookEvery is how often it is looked for mounts, which takes some 30 us.
const lookEvery = time.Second

// watchInside has mounts inside this file system looked for from now on.
func (c *conn) watchInside(dev string) {
	c.nested.mu.Lock()
	c.nested.dev = dev
	c.nested.mu.Unlock()
	c.lookInside()
	c.note(func() {
		t := time.NewTicker(lookEvery)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				c.lookInside()
			case <-c.gone:
				return
			}
		}
	})
}

// lookInside holds the ways to new mounts, and lets go of those that went.
func (c *conn) lookInside() {
	n := &c.nested
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.dev == "" || n.blind {
		return
	}
	first := n.known == nil // what was there before this mount is not inside
	if first {
		n.known, n.holds = map[mountKey]uint32{}, map[mountKey]*Hold{}
	}
	n.looks++
	var fresh []mountKey
	total := 0
	err := n.table.Each(func(space, id uint64) {
		k := mountKey{space, id}
		if _, ok := n.known[k]; !ok && !first {
			fresh = append(fresh, k)
		}
		n.known[k] = n.looks
		total++
	})
	if err != nil {
		if n.blind = errs.Is(err, errs.Unsupported); !n.blind {
			c.log.Warn("fuse: cannot detect nested mounts; they may be detached", "err", err)
		}
		return
	}
	for _, k := range fresh {
		if names, ok := n.way(k); ok {
			c.holdFound(k, names)
		}
	}
	if total == len(n.known) {
		return
	}
	for k, seen := range n.known {
		if seen != n.looks {
			delete(n.known, k)
			if h := n.holds[k]; h != nil {
				delete(n.holds, k)
				c.note(func() { <-h.Release() })
			}
		}
	}
}

func (c *conn) holdFound(k mountKey, names []string) {
	ctx, cancel := context.WithTimeout(context.Background(), lookLimit)
	defer cancel()
	h, err := c.holdStanding(NewCall(ctx.Done(), 0), names)
	if errs.Is(err, errs.Interrupted) {
		delete(c.nested.known, k) // the next look tries again
	}
	if err != nil {
		c.log.Warn("fuse: nested mounts may be detached", "at", "/"+strings.Join(names, "/"), "err", err)
		return
	}
	c.nested.holds[k] = h
}

// way tells how a mount is reached from the root of this file system, if it stands
// directly in it.
func (n *nested) way(k mountKey) (names []string, inside bool) {
	m, err := n.table.Stat(k.space, k.id)
	if err != nil {
		return nil, false // gone again
	}
	in, err := n.table.Stat(k.space, m.Parent)
	if err != nil || in.Device != n.dev {
		return nil, false
	}
	below := strings.TrimPrefix(m.Dir, strings.TrimSuffix(in.Dir, "/"))
	return strings.FieldsFunc(in.Root+"/"+below, func(r rune) bool { return r == '/' }), true
}

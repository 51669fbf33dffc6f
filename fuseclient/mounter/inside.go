package mounter

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// stand keeps a place that is inside another mount: as long as something is mounted
// there its directory stays, whatever becomes of it on the drive.
type stand struct {
	outer *mount
	hold  *kernel.Hold
	m     *mount // that is mounted there; nil: something dead
}

// space opens what the first process of a sandbox sees.
func (d *server) space(pid int) (*nsmount.Space, error) {
	in := nsmount.Inside{Served: d.serves, Helper: d.cfg.Helper}
	if d.cfg.Inside || !kernel.MapsIDs() {
		in.Helper = nil // the drives belong to the sandbox's users, and nobody else may enter
	}
	return nsmount.Open(pid, in)
}

// placing is a tree that is to be mounted: that of m, or something dead.
type placing struct {
	m    *mount // nil: something dead
	tree int
	at   string // as the sandbox knows the place
}

// place mounts a tree.
func (d *server) place(ctx context.Context, b *box, space *nsmount.Space, t placing, p nsmount.Place) error {
	var s *stand
	p.Hold = func(ctx context.Context, spot nsmount.Spot) (err error) {
		s, err = d.hold(ctx, b, t, spot)
		return err
	}
	err := space.Attach(ctx, t.tree, p)
	if err != nil {
		s.release(ctx)
		return err
	}
	d.mu.Lock()
	old := b.stands[t.at]
	delete(b.stands, t.at)
	if s != nil {
		b.stands[t.at] = s
	}
	d.mu.Unlock()
	old.release(ctx)
	return nil
}

// cover has those places inside m, which stands nowhere yet, answer with errors at
// which other drives are to be mounted next. Else a process that waits for one of them
// would write to the folder beneath.
func (d *server) cover(ctx context.Context, b *box, space *nsmount.Space, m *mount, places []string) error {
	covered := ""
	for _, at := range slices.Sorted(slices.Values(places)) {
		path, ok := strings.CutPrefix(at, m.At+"/")
		if !ok || covered != "" && strings.HasPrefix(at, covered+"/") {
			continue
		}
		tree, err := kernel.NewBroken("agentdrive")
		if err != nil {
			return err
		}
		err = d.place(ctx, b, space.Below(m.tree.Tree()), placing{tree: tree, at: at}, nsmount.Place{Path: path})
		err = errors.Join(err, unix.Close(tree))
		if errs.Is(err, errs.Timeout) {
			return err
		}
		if err != nil { // then the drive cannot be mounted there, either; or it is before Linux 6.15
			d.cfg.Log.Warn("the folder at a mount point may be seen for a moment", "mount", m.Sandbox+":"+at, "err", err)
			continue
		}
		covered = at
	}
	return nil
}

func (d *server) hold(ctx context.Context, b *box, t placing, p nsmount.Spot) (*stand, error) {
	d.mu.Lock()
	var outer *mount
	for _, o := range b.mounts {
		if o.tree.Device() == p.Device {
			outer = o
		}
	}
	d.mu.Unlock()
	if outer == nil {
		return nil, errs.E("drive.mount", errs.Invalid, "the enclosing drive is being unmounted", nil)
	}
	h, err := outer.tree.HoldAs(ctx, t.at, p.Names, meta.Ino(p.Ino))
	if err != nil {
		return nil, err
	}
	return &stand{outer: outer, hold: h, m: t.m}, nil
}

// release lets the place go, and waits until the kernel asks the drive again, or ctx
// ends: a change of the directory above that waits for the servers holds that up.
func (s *stand) release(ctx context.Context) {
	if s == nil {
		return
	}
	select {
	case <-s.hold.Release():
	case <-ctx.Done():
	}
}

// free ends the stand of a place, if it is that of m; nil: of whatever was there. See
// release for ctx.
func (d *server) free(ctx context.Context, b *box, at string, m *mount) {
	d.mu.Lock()
	s := b.stands[at]
	if s != nil && (m == nil || s.m == m) {
		delete(b.stands, at)
	} else {
		s = nil
	}
	d.mu.Unlock()
	s.release(ctx)
}

// vacant fails if something is mounted inside m: it would be gone with it.
func (d *server) vacant(ctx context.Context, b *box, space *nsmount.Space, m *mount) error {
	d.mu.Lock()
	var inner []string
	for at, s := range b.stands {
		if s.outer == m {
			inner = append(inner, at)
		}
	}
	d.mu.Unlock()
	slices.Sort(inner)
	for _, at := range inner {
		found, err := space.Look(ctx, at)
		if err != nil {
			return err
		}
		if found != nil { // else the sandbox has taken it away itself
			return errs.E("drive.unmount", errs.Busy, "another drive is mounted inside "+m.At+", at "+at, nil).
				WithHint("unmount that one first")
		}
		d.free(ctx, b, at, nil)
	}
	return nil
}

// inward lists the mounts of a sandbox, those inside others before these.
func (d *server) inward(b *box) []*mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	depth := map[*mount]int{}
	for _, m := range b.mounts {
		for o := m; o != nil && depth[m] <= len(b.mounts); depth[m]++ {
			s := b.stands[o.At]
			if s == nil {
				break
			}
			o = s.outer
		}
	}
	return slices.SortedFunc(maps.Values(b.mounts), func(x, y *mount) int {
		return cmp.Or(cmp.Compare(depth[y], depth[x]), cmp.Compare(x.At, y.At))
	})
}

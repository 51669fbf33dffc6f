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

// nestedPoint is a mount point inside another mount. While something is mounted
// on it, the outer mount holds its directory, whatever happens to that on the
// drive.
type nestedPoint struct {
	outer *mount
	hold  *kernel.Hold
	m     *mount // the mount on it; nil for a placeholder
}

// openNamespace opens the mount namespace of a sandbox's first process.
func (d *server) openNamespace(p mountRef) (*nsmount.Space, error) {
	if p.OnHost {
		return nsmount.OpenHost(nsmount.Inside{Served: d.serves})
	}
	in := nsmount.Inside{Served: d.serves, Helper: d.cfg.Helper}
	if d.cfg.Inside || !kernel.MapsIDs() && d.cfg.Guest.Cluster == nil {
		in.Helper = nil // only the sandbox's users may enter its drives
	}
	return nsmount.Open(p.PID, in)
}

// attachment is a tree to be attached: that of m, or a placeholder that fails
// every call.
type attachment struct {
	m    *mount // nil for a placeholder
	tree int
	at   string // the mount point as the sandbox sees it
}

// attach mounts a tree in a sandbox.
func (d *server) attach(ctx context.Context, b *sandboxMounts, space *nsmount.Space, t attachment, p nsmount.Place) error {
	var s *nestedPoint
	p.Hold = func(ctx context.Context, spot nsmount.Spot) (err error) {
		s, err = d.holdPath(ctx, b, t, spot)
		return err
	}
	err := space.Attach(ctx, t.tree, p)
	if err != nil {
		s.release(ctx)
		return err
	}
	d.mu.Lock()
	old := b.nested[t.at]
	delete(b.nested, t.at)
	if s != nil {
		b.nested[t.at] = s
	}
	d.mu.Unlock()
	old.release(ctx)
	return nil
}

// replaceOuter attaches m in place of the mount of a device. That covers m until the paths
// inside it have placeholders: before Linux 6.15, a detached mount cannot take them.
func (d *server) replaceOuter(ctx context.Context, b *sandboxMounts, space *nsmount.Space, m *mount, device string, inside []string) error {
	place := nsmount.Place{Path: m.At, Instead: device, Beneath: true}
	if err := d.attach(ctx, b, space, attachment{m, m.tree.Tree(), m.At}, place); err != nil {
		return err
	}
	failed := d.blockInnerPaths(ctx, b, space, m, inside)
	if failed != nil { // m becomes the dead mount that the next attempt replaces
		if err := m.tree.Abort(); err != nil {
			return errors.Join(failed, err)
		}
	}
	err := space.Detach(context.WithoutCancel(ctx), m.At, device)
	if errs.Is(err, errs.NotExist) { // before Linux 6.5, m covers it
		err = nil
	}
	return errors.Join(failed, err)
}

// blockInnerPaths puts placeholders on the paths inside m where other drives
// will be mounted next, before m itself is visible. Otherwise a process that
// waits for one of those drives would write to the folder underneath.
func (d *server) blockInnerPaths(ctx context.Context, b *sandboxMounts, space *nsmount.Space, m *mount, places []string) error {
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
		err = d.attach(ctx, b, space.Below(m.tree.Tree()), attachment{tree: tree, at: at}, nsmount.Place{Path: path})
		err = errors.Join(err, unix.Close(tree))
		if errs.Is(err, errs.Timeout) {
			return err
		}
		if err != nil { // the drive cannot be mounted there either
			d.cfg.Log.Warn("the folder at a mount point may be seen for a moment", "mount", m.name, "at", at, "err", err)
			continue
		}
		covered = at
	}
	return nil
}

func (d *server) holdPath(ctx context.Context, b *sandboxMounts, t attachment, p nsmount.Spot) (*nestedPoint, error) {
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
	return &nestedPoint{outer: outer, hold: h, m: t.m}, nil
}

// release ends the hold, and waits until the kernel has expired the entries or
// ctx ends. A change of the parent directory that waits for the servers can
// delay that.
func (s *nestedPoint) release(ctx context.Context) {
	if s == nil {
		return
	}
	select {
	case <-s.hold.Release():
	case <-ctx.Done():
	}
}

// releaseNested releases the nestedPoint at a path if m is mounted on it, or
// regardless if m is nil. See release for ctx.
func (d *server) releaseNested(ctx context.Context, b *sandboxMounts, at string, m *mount) {
	d.mu.Lock()
	s := b.nested[at]
	if s != nil && (m == nil || s.m == m) {
		delete(b.nested, at)
	} else {
		s = nil
	}
	d.mu.Unlock()
	s.release(ctx)
}

// checkNoNestedMounts fails if something is mounted inside m, because
// unmounting m would detach it too.
func (d *server) checkNoNestedMounts(ctx context.Context, b *sandboxMounts, space *nsmount.Space, m *mount) error {
	d.mu.Lock()
	var inner []string
	for at, s := range b.nested {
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
		if found != nil { // otherwise the sandbox has unmounted it itself
			return errs.E("drive.unmount", errs.Busy, "another drive is mounted inside "+m.At+", at "+at, nil).
				WithHint("unmount that one first")
		}
		d.releaseNested(ctx, b, at, nil)
	}
	return nil
}

// innermostFirst lists the mounts of a sandbox, nested mounts before those that
// contain them.
func (d *server) innermostFirst(b *sandboxMounts) []*mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	depth := map[*mount]int{}
	for _, m := range b.mounts {
		for o := m; o != nil && depth[m] <= len(b.mounts); depth[m]++ {
			s := b.nested[o.At]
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

// Package drives mounts drives into the sandboxes of this host: it joins the
// permissions of the control plane with the host's mount daemon, and remembers
// on disk what should be mounted, so that neither its own end nor the daemon's
// loses a mount.
//
// In the directory of its Config stands one file for each sandbox, ID.json: who
// the sandbox is and what is mounted in it. It is written beside the mount and
// before the answer.
//
// This package is not a supported API.
package drives

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"sync"

	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/errs"
)

// Mounter is the mount daemon as it is used here; see mounter.Client.
type Mounter interface {
	Start(ctx context.Context) error
	Runs(ctx context.Context) (bool, error)
	Mount(ctx context.Context, r mounter.Request) error
	Unmount(ctx context.Context, sandbox string, pid int, at string) error
	Release(ctx context.Context, sandbox string, pid int) error
	Block(ctx context.Context, sandbox string, pid int, at string) error
	Watch(ctx context.Context) (stopped bool, err error)
}

// Ensurer is a Mounter that can tell a mount that survived from one that it had to
// make again. With any other Mounter, all count as made again.
type Ensurer interface {
	Ensure(ctx context.Context, r mounter.Request) (existed bool, err error)
}

// process is a Mounter whose daemons can be told apart.
type process interface{ PID() int }

var (
	_ Ensurer = (*mounter.Client)(nil)
	_ process = (*mounter.Client)(nil)
)

// Sandboxes tells which sandboxes run; a node.Runtime does.
type Sandboxes interface {
	List(ctx context.Context) ([]node.State, error)
}

// Config of Drives.
type Config struct {
	Dir string // for its files alone; made if missing
	// Records, if set, are used instead of Dir.
	Records   kernel.Records
	Mounter   Mounter
	Sandboxes Sandboxes
	Granter   node.Granter
	Log       *slog.Logger
	// Event is told what happens to a sandbox's drives by itself; may be nil.
	Event func(sandbox node.Spec, text string)
}

// Drives implements node.Drives. Run keeps the mounts up.
//
// Lock order: box.lock, then mu.
type Drives struct {
	cfg   Config
	store store
	used  chan struct{} // holds one: somebody has mounted, which may have started the daemon

	mu    sync.Mutex // guards boxes, and box.rec for callers without box.lock; leaf
	boxes map[string]*box
}

// box is a sandbox that may have drives.
type box struct {
	lock chan struct{} // holds one value; its receiver may use the fields below
	rec  record        // changed by keep, since others may look at it
	gone bool          // released for good
}

var _ node.Drives = (*Drives)(nil)

// New reads what should be mounted. Nothing is mounted before Run.
func New(cfg Config) (*Drives, error) {
	if cfg.Event == nil {
		cfg.Event = func(node.Spec, string) {}
	}
	d := &Drives{cfg: cfg, used: make(chan struct{}, 1), boxes: map[string]*box{}}
	d.store = fileStore(cfg.Dir)
	if cfg.Records != nil {
		d.store = clusterStore{cfg.Records}
	}
	all, err := loadAll(d.store)
	if err != nil {
		return nil, err
	}
	for _, r := range all {
		d.boxes[r.Sandbox.ID] = newBox(r)
	}
	return d, nil
}

func newBox(r record) *box {
	b := &box{lock: make(chan struct{}, 1), rec: r}
	b.lock <- struct{}{}
	return b
}

// Admit makes a sandbox known, before or while it starts. Drives can be mounted
// into known ones only. Release forgets it once it has ended. One that is known
// keeps what should be mounted in it: see Restore.
func (d *Drives) Admit(s node.Spec) error {
	r := record{Version: recordVersion, Sandbox: identity{s.ID, s.Workspace, s.Name, s.Labels}}
	if s.From != nil {
		for _, m := range s.From.Drives {
			r = r.with(wanted{DriveMount: m})
		}
	}
	d.mu.Lock()
	_, known := d.boxes[s.ID]
	if !known {
		d.boxes[s.ID] = newBox(r)
	}
	d.mu.Unlock()
	if known {
		return nil
	}
	return r.store(d.store)
}

// take locks a sandbox's drives; done unlocks them.
func (d *Drives) take(ctx context.Context, sandbox string) (b *box, done func(), err error) {
	d.mu.Lock()
	b = d.boxes[sandbox]
	d.mu.Unlock()
	if b == nil {
		return nil, nil, unknown(sandbox)
	}
	select {
	case <-b.lock:
	case <-ctx.Done():
		return nil, nil, errs.E("drives", errs.Timeout, "waiting for another mount operation in sandbox "+sandbox, ctx.Err())
	}
	done = func() { b.lock <- struct{}{} }
	if b.gone {
		done()
		return nil, nil, unknown(sandbox)
	}
	return b, done, nil
}

// keep stores the record of a sandbox whose lock the caller holds.
func (d *Drives) keep(b *box, rec record) {
	d.mu.Lock()
	defer d.mu.Unlock()
	b.rec = rec
}

func unknown(sandbox string) error {
	return errs.E("drives", errs.NotExist, "no sandbox "+sandbox+" runs here", nil)
}

// pid finds the first process of a sandbox; 0: it does not run.
func (d *Drives) pid(ctx context.Context, sandbox string) (int, error) {
	if finder, ok := d.cfg.Sandboxes.(node.Finder); ok {
		s, err := finder.Find(sandbox)
		if errs.Is(err, errs.NotExist) {
			return 0, nil
		}
		return s.PID, err
	}
	all, err := d.cfg.Sandboxes.List(ctx)
	if err != nil {
		return 0, err
	}
	for _, s := range all {
		if s.ID == sandbox && s.Phase != node.Failed {
			return s.PID, nil
		}
	}
	return 0, nil
}

// Mount implements node.Drives.
func (d *Drives) Mount(ctx context.Context, sandbox string, m node.DriveMount) error {
	b, done, err := d.take(ctx, sandbox)
	if err != nil {
		return err
	}
	defer done()
	pid, err := d.pid(ctx, sandbox)
	if err != nil {
		return err
	}
	if pid == 0 {
		return unknown(sandbox)
	}
	r, err := d.request(ctx, b, m, pid)
	if err != nil {
		return err
	}
	m.Mode = r.Mode
	old := b.rec.at(m.MountPath)
	if old != nil && old.Blocked {
		old = nil
	}
	if old != nil && !same(old.DriveMount, m) {
		return errs.E("drive.mount", errs.Exist, fmt.Sprintf("%s is already a mount of drive %s, path %s", m.MountPath, old.Drive, old.DrivePath), nil)
	}
	inside := b.rec.inside(m.MountPath)
	if b.rec.at(m.MountPath) == nil && len(inside) > 0 {
		return errs.E("drive.mount", errs.Busy, fmt.Sprintf("it would hide drive %s, which is mounted at %s", inside[0].Drive, inside[0].MountPath), nil).
			WithHint("unmount that one, and mount it again afterwards")
	}
	if err := d.mountNew(ctx, b, old != nil, m, r); err != nil {
		return err
	}
	if len(inside) == 0 {
		return nil
	}
	// If something dead was replaced, what stood inside has gone with it.
	_, err = d.remake(ctx, b, pid, inside)
	return err
}

// mountNew mounts m and remembers it, unless it is known.
func (d *Drives) mountNew(ctx context.Context, b *box, known bool, m node.DriveMount, r mounter.Request) error {
	if known {
		return d.mount(ctx, r)
	}
	rec := b.rec.with(wanted{DriveMount: m})
	stored := make(chan error, 1)
	go func() { stored <- rec.store(d.store) }()
	err := d.mount(ctx, r)
	serr := <-stored
	if err == nil && serr == nil {
		d.keep(b, rec)
		return nil
	}
	if err == nil {
		err = errors.Join(serr, d.cfg.Mounter.Unmount(ctx, r.Sandbox, r.PID, m.MountPath))
	}
	return errors.Join(err, b.rec.store(d.store))
}

func (d *Drives) mount(ctx context.Context, r mounter.Request) error {
	err := d.cfg.Mounter.Mount(ctx, r)
	select {
	case d.used <- struct{}{}:
	default:
	}
	return err
}

// request asks for permission.
func (d *Drives) request(ctx context.Context, b *box, m node.DriveMount, pid int) (mounter.Request, error) {
	g, err := d.cfg.Granter.Grant(ctx, b.rec.Sandbox.spec(), m)
	if err != nil {
		return mounter.Request{}, err
	}
	if !within(m.DrivePath, g.Path) {
		return mounter.Request{}, errs.E("drive.mount", errs.Access,
			fmt.Sprintf("this sandbox may use %s of drive %s, not %s", g.Path, m.Drive, m.DrivePath), nil)
	}
	r := mounter.Request{PID: pid, Token: g.Token, Workspace: b.rec.Sandbox.spec().Workspace, Mount: mounter.Mount{
		Sandbox: b.rec.Sandbox.ID, At: m.MountPath, Drive: m.Drive, Path: m.DrivePath, Mode: max(m.Mode, g.Mode),
	}}
	r.ACL, r.Inotify, r.NoInotify = m.ACL, m.Inotify, m.NoInotify
	for _, x := range b.rec.inside(m.MountPath) {
		r.Inside = append(r.Inside, x.MountPath)
	}
	if m.UID != nil {
		r.UID = *m.UID
	}
	if m.GID != nil {
		r.GID = *m.GID
	}
	return r, nil
}

// within tells whether the directory p is root or below it.
func within(p, root string) bool {
	p, root = path.Clean("/"+p), path.Clean("/"+root)
	return p == root || root == "/" || strings.HasPrefix(p, root+"/")
}

// Unmount implements node.Drives.
func (d *Drives) Unmount(ctx context.Context, sandbox, mountPath string) error {
	b, done, err := d.take(ctx, sandbox)
	if err != nil {
		return err
	}
	defer done()
	pid, err := d.pid(ctx, sandbox)
	if err != nil {
		return err
	}
	if inside := b.rec.inside(mountPath); len(inside) > 0 {
		return errs.E("drive.unmount", errs.Busy, fmt.Sprintf("drive %s is mounted inside it, at %s", inside[0].Drive, inside[0].MountPath), nil).
			WithHint("unmount that one first")
	}
	err = d.cfg.Mounter.Unmount(ctx, sandbox, pid, mountPath)
	known := b.rec.at(mountPath) != nil
	if err != nil && !(known && errs.Is(err, errs.NotExist)) { // the sandbox has taken it away itself
		return err
	}
	if !known {
		return nil
	}
	d.keep(b, b.rec.without(mountPath))
	return b.rec.store(d.store)
}

// Mounts implements node.Drives. It does not wait for changes, which may take as long
// as servers are away.
func (d *Drives) Mounts(_ context.Context, sandbox string) ([]node.DriveMount, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	b := d.boxes[sandbox]
	if b == nil {
		return nil, unknown(sandbox)
	}
	var list []node.DriveMount
	for _, m := range b.rec.Mounts {
		if !m.Blocked {
			list = append(list, m.DriveMount)
		}
	}
	return list, nil
}

// Expected lists the paths at which drives will be mounted in a sandbox that is about
// to start.
func (d *Drives) Expected(ctx context.Context, s node.Spec) ([]string, error) {
	var paths []string
	if s.From != nil {
		for _, m := range s.From.Drives {
			paths = append(paths, m.MountPath)
		}
	}
	for _, id := range []string{s.ID, s.Replaces} {
		b, done, err := d.take(ctx, id)
		if errs.Is(err, errs.NotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for _, m := range b.rec.Mounts {
			paths = append(paths, m.MountPath)
		}
		done()
	}
	return paths, nil
}

// Inherit hands what should be mounted in a sandbox that has ended on to the one
// that takes its place, and forgets the old one. It can be repeated.
func (d *Drives) Inherit(ctx context.Context, old, heir string) error {
	from, done, err := d.take(ctx, old)
	if errs.Is(err, errs.NotExist) {
		return nil // it was done before
	}
	if err != nil {
		return err
	}
	defer done()
	to, done, err := d.take(ctx, heir)
	if err != nil {
		return err
	}
	defer done()
	rec := to.rec
	for _, m := range from.rec.Mounts {
		if rec.at(m.MountPath) == nil {
			rec = rec.with(m)
		}
	}
	if err := rec.store(d.store); err != nil {
		return err
	}
	d.keep(to, rec)
	return d.forget(from)
}

// Release implements node.Drives. A sandbox that has ended is forgotten when
// its last write is published.
func (d *Drives) Release(ctx context.Context, sandbox string) error {
	return d.release(ctx, sandbox, false)
}

// Suspend implements node.Drives. What should be mounted stays on disk.
func (d *Drives) Suspend(ctx context.Context, sandbox string) error {
	return d.release(ctx, sandbox, true)
}

func (d *Drives) release(ctx context.Context, sandbox string, remember bool) error {
	b, done, err := d.take(ctx, sandbox)
	if errs.Is(err, errs.NotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer done()
	pid, err := d.pid(ctx, sandbox)
	if err != nil {
		return err
	}
	if err := d.cfg.Mounter.Release(ctx, sandbox, pid); err != nil || remember {
		return err
	}
	if pid != 0 {
		rec := b.rec
		rec.Mounts = nil
		d.keep(b, rec)
		return rec.store(d.store)
	}
	return d.forget(b)
}

// forget deletes the record of a sandbox whose lock the caller holds.
func (d *Drives) forget(b *box) error {
	b.gone = true
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.boxes, b.rec.Sandbox.ID)
	return d.store.remove(b.rec.Sandbox.ID) // under mu: Admit may write it anew at once
}

package mounter

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// fsType is how the mounts of this program appear in mountinfo.
const fsType = "fuse.agentdrive"

// mount is a served mount.
type mount struct {
	Mount
	space  uint64 // mount namespace
	client *fuseclient.Client
	tree   *kernel.Detached
	over   chan struct{} // closed when the session has ended
	held   *keeper.Scope

	lossReported bool // guarded by the sandbox's turn
}

func (m *Mount) label() string { return m.Sandbox + ":" + m.At }

func (d *server) serves(device string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.serving[device]
}

func (d *server) boxLocked(sandbox string) *box {
	b := d.boxes[sandbox]
	if b == nil {
		b = &box{turn: make(chan struct{}, 1), mounts: map[string]*mount{}, stands: map[string]*stand{}}
		b.turn <- struct{}{}
		d.boxes[sandbox] = b
	}
	return b
}

// take waits for the turn to change a sandbox's mounts; done gives it back.
func (d *server) take(ctx context.Context, sandbox string) (b *box, done func(), err error) {
	d.mu.Lock()
	b = d.boxLocked(sandbox)
	d.mu.Unlock()
	select {
	case <-b.turn:
		return b, func() { b.turn <- struct{}{} }, nil
	case <-ctx.Done():
		return nil, nil, errs.E("mounter", errs.Timeout, "another change of the mounts of sandbox "+sandbox, ctx.Err())
	}
}

func (d *server) mount(ctx context.Context, r Request) (existed bool, err error) {
	const op = "drive.mount"
	if r.Token == "" {
		// The daemon holds the cluster's key; what a sandbox may do must not
		// follow from that.
		return false, errs.E(op, errs.Access, "a mount in a sandbox needs a token", nil)
	}
	b, done, err := d.take(ctx, r.Sandbox)
	if err != nil {
		return false, err
	}
	defer done()
	space, err := d.space(r.PID)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, space.Close()) }()
	found, err := space.Look(ctx, r.At)
	if err != nil {
		return false, err
	}
	// The sandbox may have taken it away itself a moment ago: what stands there
	// tells.
	instead := ""
	if m := d.at(b, r.At); m != nil && found != nil && found.Device == m.tree.Device() {
		switch {
		case m.client.Over(): // its permission ended; there is a new one
			instead = found.Device
		case m.Mount == r.Mount:
			return true, m.client.SetToken(r.Token)
		default:
			return false, errs.E(op, errs.Exist, fmt.Sprintf("%s shows drive %s, path %s", r.At, m.Drive, m.Path), nil)
		}
	} else if found != nil {
		if found.Type != fsType || d.serves(found.Device) {
			return false, errs.E(op, errs.Exist, r.At+" is the mount point of a "+found.Type+" filesystem", nil)
		}
		instead = found.Device // of a daemon that died
	}
	m, err := d.open(ctx, r, space)
	if err != nil {
		return false, err
	}
	if err := d.add(b, m); err != nil {
		return false, errors.Join(err, m.discard())
	}
	go d.finish(b, m)
	if instead != "" {
		// In a sandbox that has just started nobody waits for errors to end: its
		// programs wait until something is mounted at all places.
		err = d.cover(ctx, b, space, m, r.Inside)
	}
	if err == nil {
		err = d.place(ctx, b, space, placing{m, m.tree.Tree(), r.At}, nsmount.Place{Path: r.At, Instead: instead})
	}
	if err != nil {
		d.leave(b, m)
		return false, errors.Join(err, m.tree.Abort(), m.tree.Drop())
	}
	return false, m.tree.Drop()
}

// open opens the session and the tree that shows it.
func (d *server) open(ctx context.Context, r Request, space *nsmount.Space) (_ *mount, err error) {
	m := &mount{Mount: r.Mount, space: space.ID(), over: make(chan struct{}), held: d.cfg.Holder.Scope(mountScope + rand.Text())}
	defer func() {
		if err != nil {
			m.held.Drop("")
		}
	}()
	if m.client, err = openOrMake(ctx, d.clientConfig(m, r.Token)); err != nil {
		return nil, err
	}
	m.tree, err = kernel.NewDetached(m.client, d.kernelConfig(m), kernel.Users{Namespace: space.Users(), Inside: d.cfg.Inside})
	if err != nil {
		return nil, errors.Join(err, closeUnused(m.client))
	}
	return m, nil
}

func (d *server) clientConfig(m *mount, token string) fuseclient.Config {
	return fuseclient.Config{
		Link: d.link, Token: token, Drive: m.Drive, Path: m.Path, Mode: m.Mode, Dir: m.label(), Meter: d.meter,
		Log: d.cfg.Log.With("sandbox", m.Sandbox), Sessions: fuseclient.SessionFiles{Dir: file(d.cfg.Dir, "sessions")}, Holder: m.held,
	}
}

func (d *server) kernelConfig(m *mount) kernel.Config {
	return kernel.Config{
		Dir: m.label(), Root: m.client.Root().Ino, Source: "agentdrive:" + m.Drive, Mode: m.Mode, AllowOther: true,
		RootUID: m.UID, RootGID: m.GID, Logger: d.cfg.Log.With("sandbox", m.Sandbox), Metrics: d.cfg.Metrics,
		Locks: true, Sparing: true, Spin: kernel.DefaultSpin, Holder: m.held,
	}
}

// openOrMake opens a session whose subtree is made when it is missing. Who wants to
// read there may come before who writes; a session for reading makes nothing, so
// one for writing does it first, if the token allows that.
func openOrMake(ctx context.Context, cfg fuseclient.Config) (*fuseclient.Client, error) {
	cfg.CreatePath = cfg.Mode != meta.ReadOnly
	client, missing := fuseclient.Open(ctx, cfg)
	if cfg.CreatePath || !errs.Is(missing, errs.NotExist) {
		return client, missing
	}
	maker := cfg
	maker.Mode, maker.CreatePath, maker.Holder = meta.ReadWrite, true, nil
	cfg.Holder.Drop("")
	made, err := fuseclient.Open(ctx, maker)
	switch {
	case errs.Is(err, errs.Refused):
		return nil, missing
	case err != nil:
		return nil, err
	}
	if err := closeUnused(made); err != nil {
		return nil, err
	}
	return fuseclient.Open(ctx, cfg)
}

// discard ends a mount that nobody has used.
func (m *mount) discard() error {
	defer m.held.Drop("")
	return errors.Join(m.tree.Abort(), m.tree.Drop(), closeUnused(m.client))
}

// closeUnused ends a session that has nothing to publish, without waiting for
// the servers.
func closeUnused(c *fuseclient.Client) error {
	if err := c.Close(ended()); err != nil && !errs.Is(err, errs.Interrupted) {
		return err
	}
	return nil
}

// ended is for what shall not wait.
func ended() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// at returns the mount at a path that is still served.
func (d *server) at(b *box, path string) *mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	return b.mounts[path]
}

func (d *server) add(b *box, m *mount) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopping {
		return errs.E("drive.mount", errs.Unavailable, "the mount daemon is stopping", nil)
	}
	if old := b.mounts[m.At]; old != nil {
		b.leaving = append(b.leaving, old)
		d.save(old, true)
	}
	d.save(m, false)
	b.mounts[m.At] = m
	d.serving[m.tree.Device()] = true
	return nil
}

// leave notes that a mount is at its place no longer.
func (d *server) leave(b *box, m *mount) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if b.mounts[m.At] == m {
		delete(b.mounts, m.At)
		b.leaving = append(b.leaving, m)
		d.save(m, true)
	}
}

// flush publishes what was written. A mount whose connection has ended does it
// by itself: see finish.
func (m *mount) flush(ctx context.Context) error {
	err := m.client.Sync(ctx)
	if m.client.Over() {
		return nil // by its token; what it had is lost, and was told
	}
	if errs.Is(err, errs.Expired) {
		select {
		case <-m.tree.Done():
			return nil
		default:
		}
	}
	return unflushed(err)
}

// finish waits for the end of a connection, publishes what is left, however
// long the servers are away, and forgets the mount.
func (d *server) finish(b *box, m *mount) {
	m.tree.Wait()
	d.leave(b, m) // the sandbox has ended, or has taken it away itself
	d.free(ended(), b, m.At, m)
	d.mu.Lock()
	delete(d.serving, m.tree.Device())
	d.mu.Unlock()
	if err := m.client.Close(d.life); err != nil {
		files, bytes := m.client.Unpublished()
		d.cfg.Log.Error("session did not close cleanly", "mount", m.label(), "lost_files", files, "lost_bytes", bytes, "err", err)
	} else if err := m.client.Lost(); err != nil {
		d.cfg.Log.Error("data was lost while the drive was mounted", "mount", m.label(), "err", err)
	}
	d.mu.Lock()
	b.leaving = slices.DeleteFunc(b.leaving, func(o *mount) bool { return o == m })
	d.mu.Unlock()
	m.held.Drop("")
	close(m.over)
}

func (d *server) unmount(ctx context.Context, p place) (err error) {
	b, done, err := d.take(ctx, p.Sandbox)
	if err != nil {
		return err
	}
	defer done()
	return d.takeAway(ctx, b, p)
}

// takeAway unmounts with the sandbox's turn.
func (d *server) takeAway(ctx context.Context, b *box, p place) error {
	m := d.at(b, p.At)
	if m == nil {
		return d.detach(ctx, b, nil, p)
	}
	if err := m.flush(ctx); err != nil {
		return err
	}
	if lost := m.client.Lost(); lost != nil && !m.client.Over() && !m.lossReported {
		m.lossReported = true
		return errs.E("drive.unmount", errs.IO, "", lost).WithHint("check the files that were being written, then unmount again")
	}
	if err := d.detach(ctx, b, m, p); err != nil {
		return err
	}
	// What was written between the flush and the end of the way in.
	return m.flush(ctx)
}

// detach takes away what stands at a place: m, and what dead daemons left. m is nil
// where this daemon has mounted nothing.
func (d *server) detach(ctx context.Context, b *box, m *mount, p place) (err error) {
	space, err := d.space(p.PID)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, space.Close()) }()
	must := m == nil || m.space != space.ID()
	if !must {
		if err := d.vacant(ctx, b, space, m); err != nil {
			return err
		}
		if err := space.Detach(ctx, p.At, m.tree.Device()); err != nil {
			return err
		}
		d.leave(b, m)
	}
	if err := d.bury(ctx, space, p.At, must); err != nil {
		return err
	}
	d.free(ctx, b, p.At, nil)
	return nil
}

// block lets a place where nothing is mounted answer with errors.
func (d *server) block(ctx context.Context, p place) (err error) {
	b, done, err := d.take(ctx, p.Sandbox)
	if err != nil {
		return err
	}
	defer done()
	space, err := d.space(p.PID)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, space.Close()) }()
	if found, err := space.Look(ctx, p.At); err != nil || found != nil {
		return err
	}
	tree, err := kernel.NewBroken("agentdrive")
	if err != nil {
		return err
	}
	return errors.Join(d.place(ctx, b, space, placing{tree: tree, at: p.At}, nsmount.Place{Path: p.At}), unix.Close(tree))
}

// bury takes away what dead daemons left at a path.
func (d *server) bury(ctx context.Context, space *nsmount.Space, path string, must bool) error {
	for ; ; must = false {
		found, err := space.Look(ctx, path)
		if err != nil {
			return err
		}
		if found == nil || found.Type != fsType || d.serves(found.Device) {
			if must {
				return errs.E("drive.unmount", errs.NotExist, "no drive is mounted at "+path, nil)
			}
			return nil
		}
		if err := space.Detach(ctx, path, found.Device); err != nil {
			return err
		}
	}
}

// release takes all mounts of a sandbox away that is about to end, or waits for
// their end if it has ended.
func (d *server) release(ctx context.Context, p place) error {
	b, done, err := d.take(ctx, p.Sandbox)
	if err != nil {
		return err
	}
	defer done()
	space, err := d.space(p.PID)
	if errs.Is(err, errs.NotExist) {
		return d.await(ctx, b, p.Sandbox)
	}
	if err != nil {
		return err
	}
	if err := space.Close(); err != nil {
		return err
	}
	var failed []error
	for _, m := range d.inward(b) {
		if err := m.flush(ctx); err != nil {
			failed = append(failed, err)
			continue
		}
		if err := d.detach(ctx, b, m, place{p.Sandbox, p.PID, m.At}); err != nil {
			// Programs can hide a mount, by moving a directory above it. That must not
			// keep the sandbox alive: its end is that of the mount.
			d.cfg.Log.Warn("a drive stays mounted until its sandbox ends", "mount", m.label(), "err", err)
			continue
		}
		failed = append(failed, m.flush(ctx))
	}
	return errors.Join(failed...)
}

// await returns when no session of a sandbox is left, and forgets it.
func (d *server) await(ctx context.Context, b *box, sandbox string) error {
	for {
		d.mu.Lock()
		var m *mount
		for _, m = range b.mounts {
			break
		}
		if m == nil && len(b.leaving) > 0 {
			m = b.leaving[0]
		}
		if m == nil {
			delete(d.boxes, sandbox)
			d.mu.Unlock()
			return nil
		}
		d.mu.Unlock()
		select {
		case <-m.over:
		case <-ctx.Done():
			return unflushed(errs.E("drive.release", errs.Timeout, m.label(), ctx.Err()))
		}
	}
}

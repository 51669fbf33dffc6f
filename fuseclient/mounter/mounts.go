package mounter

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient"
	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/daemon/keeper"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// fsType is how the mounts of this program appear in mountinfo.
const fsType = "fuse.agentdrive"

// mount is a served mount.
type mount struct {
	Mount
	space  uint64        // mount namespace
	cgroup procfs.Cgroup // of the sandbox
	client *fuseclient.Client
	tree   *kernel.Detached
	closed chan struct{} // closed when the session has ended
	scope  *keeper.Scope
	events bool   // false with NoInotify, and if an earlier release has mounted it without Inotify
	name   string // see meta.MountName; the label if the token names no workload

	workspace    string // see Request
	container    container
	lossReported bool        // guarded by the sandbox's lock
	disowned     atomic.Bool // see Client.Disown
}

// Label names the mount on its host.
func (m *Mount) Label() string {
	if m.Lower {
		return "overlays"
	} else if m.OnHost {
		return m.Sandbox
	}
	return m.Sandbox + ":" + m.At
}

func (d *server) serves(device string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.serving[device] != nil
}

func (d *server) sandboxLocked(sandbox string) *sandboxMounts {
	b := d.sandboxes[sandbox]
	if b == nil {
		b = &sandboxMounts{lock: make(chan struct{}, 1), mounts: map[string]*mount{}, nested: map[string]*nestedPoint{}}
		b.lock <- struct{}{}
		d.sandboxes[sandbox] = b
	}
	return b
}

// lockSandbox waits for the lock that guards changes to a sandbox's mounts.
func (d *server) lockSandbox(ctx context.Context, sandbox string) (b *sandboxMounts, unlock func(), err error) {
	d.mu.Lock()
	b = d.sandboxLocked(sandbox)
	d.mu.Unlock()
	select {
	case <-b.lock:
		return b, func() { b.lock <- struct{}{} }, nil
	case <-ctx.Done():
		return nil, nil, errs.E("mounter", errs.Timeout, "another change of the mounts of sandbox "+sandbox, ctx.Err())
	}
}

func (d *server) mount(ctx context.Context, r Request) (existed bool, err error) {
	const op = "drive.mount"
	if r.Token == "" {
		// The daemon has the cluster's key, but a sandbox's rights must not
		// come from that.
		return false, errs.E(op, errs.Access, "a mount in a sandbox needs a token", nil)
	}
	b, unlock, err := d.lockSandbox(ctx, r.Sandbox)
	if err != nil {
		return false, err
	}
	defer unlock()
	if m := d.mountAt(b, r.At); m != nil && m.disowned.Load() {
		return true, d.claim(ctx, m, r)
	}
	space, err := d.openNamespace(mountRef{PID: r.PID, OnHost: r.OnHost})
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, space.Close()) }()
	found, err := space.Look(ctx, r.At)
	if err != nil {
		return false, err
	}
	// The sandbox may have just unmounted it itself, so check what is really
	// mounted.
	replaces := ""
	if m := d.mountAt(b, r.At); m != nil && found != nil && found.Device == m.tree.Device() {
		switch {
		case m.client.Over(): // its token has expired or was revoked, and this request brings a new one
			replaces = found.Device
		case m.Mount == r.Mount:
			return true, m.client.SetToken(r.Token)
		default:
			return false, errs.E(op, errs.Exist, fmt.Sprintf("%s shows drive %s, path %s", r.At, m.Drive, m.Path), nil)
		}
	} else if found != nil {
		if found.Type != fsType || d.serves(found.Device) {
			return false, errs.E(op, errs.Exist, r.At+" is the mount point of a "+found.Type+" filesystem", nil)
		}
		replaces = found.Device // a dead daemon's mount
	}
	m, err := d.open(ctx, r, space)
	if err != nil {
		return false, err
	}
	if err := d.add(b, m); err != nil {
		return false, errors.Join(err, m.discard())
	}
	go d.closeWhenUnmounted(b, m)
	if replaces != "" && len(r.Inside) > 0 {
		// This is needed only when a mount is replaced. The programs of a new
		// sandbox wait until all its paths are mounted.
		err = d.replaceOuter(ctx, b, space, m, replaces, r.Inside)
	} else {
		err = d.attach(ctx, b, space, attachment{m, m.tree.Tree(), r.At}, nsmount.Place{Path: r.At, Instead: replaces})
	}
	if err != nil {
		d.markLeaving(b, m)
		return false, errors.Join(err, m.tree.Abort(), m.tree.Drop())
	}
	return false, m.tree.Drop()
}

// open opens the session and creates its detached mount.
func (d *server) open(ctx context.Context, r Request, space *nsmount.Space) (_ *mount, err error) {
	if r.Inotify && space.Users() >= 0 && (d.cfg.Inside || !kernel.MapsIDs()) {
		return nil, errs.E("drive.mount", errs.Invalid, "inotify in a sandbox needs Linux 6.12 or later", nil).WithHint("mount without it, and let the application poll")
	}
	m := &mount{
		Mount: r.Mount, events: !r.NoInotify, name: r.Label(), space: space.ID(), closed: make(chan struct{}), scope: d.cfg.Holder.Scope(mountScope + rand.Text()),
		workspace: r.Workspace,
		cgroup:    procfs.CgroupOf(r.PID),
		container: containerOf(r.PID),
	}
	defer func() {
		if err != nil {
			m.scope.Drop("")
		}
	}()
	if k, _, err := capability.Parse(r.Token); err == nil && k.Labels[meta.LabelWorkload] != "" {
		m.name = meta.MountName(k.Labels[meta.LabelWorkload], meta.ClientInfo{Dir: m.Label()})
	}
	if m.client, err = openOrMake(ctx, d.clientConfig(m, r.Token)); err != nil {
		return nil, err
	}
	users := kernel.Users{Namespace: space.Users(), Inside: d.cfg.Inside, CanMount: procfs.MayHaveCapability(r.PID, unix.CAP_SYS_ADMIN)}
	m.tree, err = kernel.NewDetached(m.client, d.kernelConfig(m), users)
	if err != nil {
		return nil, errors.Join(err, closeUnused(m.client))
	}
	return m, nil
}

func (d *server) clientConfig(m *mount, token string) fuseclient.Config {
	return fuseclient.Config{
		Link: d.link, Token: token, Drive: m.Drive, Path: m.Path, Mode: m.Mode, WriteLog: true, Dir: m.Label(), Meter: d.meter, MaxDirty: d.cfg.Guest.Buffer,
		Log: d.cfg.Log.With("sandbox", m.Sandbox, "mount", m.name), Sessions: fuseclient.SessionFiles{Dir: file(d.cfg.Dir, "sessions")}, Holder: m.scope,
	}
}

func (d *server) kernelConfig(m *mount) kernel.Config {
	dir := m.name
	if m.Lower {
		dir = m.At
	}
	return kernel.Config{
		Dir: dir, Root: m.client.Root().Ino, Source: "agentdrive:" + m.Drive, Mode: m.Mode, AllowOther: true,
		RootUID: m.UID, RootGID: m.GID, Logger: d.cfg.Log.With("sandbox", m.Sandbox), Metrics: d.cfg.Metrics,
		Locks: true, ACL: m.ACL, Events: m.events, Sparing: true, Spin: kernel.DefaultSpin, Holder: m.scope,
		SharedPages: d.pages, Workspace: m.workspace, Sandbox: m.container, Lower: m.Lower, NoXattrs: m.NoXattrs,
	}
}

// openOrMake opens a session and creates its subtree if that is missing. A
// reader may mount before the writer does. A read-only session cannot create
// anything, so a writable one does it first, if the token allows that.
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

// discard ends a mount that was never used.
func (m *mount) discard() error {
	defer m.scope.Drop("")
	return errors.Join(m.tree.Abort(), m.tree.Drop(), closeUnused(m.client))
}

// closeUnused ends a session that has nothing to publish, without waiting for
// the servers.
func closeUnused(c *fuseclient.Client) error {
	if err := c.Close(canceledContext()); err != nil && !errs.Is(err, errs.Interrupted) {
		return err
	}
	return nil
}

// canceledContext returns a context for calls that must not wait.
func canceledContext() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// mountAt returns the served mount at a path, or nil.
func (d *server) mountAt(b *sandboxMounts, path string) *mount {
	d.mu.Lock()
	defer d.mu.Unlock()
	return b.mounts[path]
}

func (d *server) add(b *sandboxMounts, m *mount) error {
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
	d.serving[m.tree.Device()] = m
	return nil
}

// markLeaving records that a mount is no longer attached at its path.
func (d *server) markLeaving(b *sandboxMounts, m *mount) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if b.mounts[m.At] == m {
		delete(b.mounts, m.At)
		b.leaving = append(b.leaving, m)
		d.save(m, true)
	}
}

// flush publishes the buffered writes. For a mount whose connection has ended,
// closeWhenUnmounted does that.
func (m *mount) flush(ctx context.Context) error {
	err := m.client.Drain(ctx)
	if m.client.Over() {
		return nil // its token has ended; the loss of its writes has been reported
	}
	if errs.Is(err, errs.Expired) {
		select {
		case <-m.tree.Done():
			return nil
		default:
		}
	}
	return flushError(err)
}

// closeWhenUnmounted waits for a connection to end, publishes the remaining
// writes however long the servers are unreachable, and forgets the mount.
func (d *server) closeWhenUnmounted(b *sandboxMounts, m *mount) {
	defer d.limitMemory(m)()
	m.tree.Wait()
	d.markLeaving(b, m) // the sandbox has ended, or has unmounted it itself
	d.releaseNested(canceledContext(), b, m.At, m)
	d.mu.Lock()
	if d.serving[m.tree.Device()] == m { // a newer mount may have the device number by now
		delete(d.serving, m.tree.Device())
	}
	d.mu.Unlock()
	if err := m.client.Close(d.flushCtx); err != nil {
		files, bytes := m.client.Unpublished()
		d.cfg.Log.Error("session did not close cleanly", "mount", m.name, "lost_files", files, "lost_bytes", bytes, "err", err)
	} else if err := m.client.Lost(); err != nil {
		d.cfg.Log.Error("data was lost while the drive was mounted", "mount", m.name, "err", err)
	}
	d.mu.Lock()
	b.leaving = slices.DeleteFunc(b.leaving, func(o *mount) bool { return o == m })
	d.mu.Unlock()
	m.scope.Drop("")
	close(m.closed)
}

func (d *server) unmount(ctx context.Context, p mountRef) (err error) {
	b, unlock, err := d.lockSandbox(ctx, p.Sandbox)
	if err != nil {
		return err
	}
	defer unlock()
	return d.flushAndDetach(ctx, b, p)
}

// flushAndDetach unmounts a path. The caller holds the sandbox's lock.
func (d *server) flushAndDetach(ctx context.Context, b *sandboxMounts, p mountRef) error {
	m := d.mountAt(b, p.At)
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
	m.tree.StopSharing(ctx)
	// Flush the writes that arrived between the first flush and the detach.
	return m.flush(ctx)
}

// detach unmounts m and any dead daemon's mounts at a path. m is nil if this
// daemon has mounted nothing there.
func (d *server) detach(ctx context.Context, b *sandboxMounts, m *mount, p mountRef) (err error) {
	space, err := d.openNamespace(p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, space.Close()) }()
	mustExist := m == nil || m.space != space.ID()
	if !mustExist {
		if err := d.checkNoNestedMounts(ctx, b, space, m); err != nil {
			return err
		}
		if err := space.Detach(ctx, p.At, m.tree.Device()); err != nil {
			return err
		}
		d.markLeaving(b, m)
	}
	if err := d.detachDeadMounts(ctx, space, p.At, mustExist); err != nil {
		return err
	}
	d.releaseNested(ctx, b, p.At, nil)
	return nil
}

// block puts a placeholder that fails every call on a path where nothing is
// mounted.
func (d *server) block(ctx context.Context, p mountRef) (err error) {
	b, unlock, err := d.lockSandbox(ctx, p.Sandbox)
	if err != nil {
		return err
	}
	defer unlock()
	if m := d.mountAt(b, p.At); m != nil && m.disowned.Load() {
		return m.tree.Abort()
	}
	space, err := d.openNamespace(p)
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
	return errors.Join(d.attach(ctx, b, space, attachment{tree: tree, at: p.At}, nsmount.Place{Path: p.At}), unix.Close(tree))
}

// detachDeadMounts unmounts the mounts that dead daemons left at a path.
func (d *server) detachDeadMounts(ctx context.Context, space *nsmount.Space, path string, mustExist bool) error {
	for ; ; mustExist = false {
		found, err := space.Look(ctx, path)
		if err != nil {
			return err
		}
		if found == nil || found.Type != fsType || d.serves(found.Device) {
			if mustExist {
				return errs.E("drive.unmount", errs.NotExist, "no drive is mounted at "+path, nil)
			}
			return nil
		}
		if err := space.Detach(ctx, path, found.Device); err != nil {
			return err
		}
	}
}

// release unmounts all mounts of a sandbox that is about to end. If the sandbox
// has ended, it waits for their sessions to close.
func (d *server) release(ctx context.Context, p mountRef) error {
	b, unlock, err := d.lockSandbox(ctx, p.Sandbox)
	if err != nil {
		return err
	}
	defer unlock()
	space, err := d.openNamespace(p)
	if errs.Is(err, errs.NotExist) {
		return d.awaitSessionsClosed(ctx, b, p.Sandbox)
	}
	if err != nil {
		return err
	}
	if err := space.Close(); err != nil {
		return err
	}
	var failed []error
	for _, m := range d.innermostFirst(b) {
		if err := m.flush(ctx); err != nil {
			failed = append(failed, err)
			continue
		}
		if err := d.detach(ctx, b, m, mountRef{Sandbox: p.Sandbox, PID: p.PID, At: m.At}); err != nil {
			// A program can hide a mount by moving a directory above it. That
			// must not keep the sandbox alive, and the mount ends with the
			// sandbox anyway.
			d.cfg.Log.Warn("a drive stays mounted until its sandbox ends", "mount", m.name, "err", err)
			continue
		}
		failed = append(failed, m.flush(ctx))
	}
	return errors.Join(failed...)
}

// awaitSessionsClosed returns when a sandbox has no session left, and forgets
// the sandbox.
func (d *server) awaitSessionsClosed(ctx context.Context, b *sandboxMounts, sandbox string) error {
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
			delete(d.sandboxes, sandbox)
			d.mu.Unlock()
			return nil
		}
		d.mu.Unlock()
		select {
		case <-m.closed:
		case <-ctx.Done():
			return flushError(errs.E("drive.release", errs.Timeout, m.name, ctx.Err()))
		}
	}
}

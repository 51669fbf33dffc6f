package oci

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

// flushPatience is how long a guest can put off its end by not flushing.
const flushPatience = 2 * time.Minute

// Mounter implements drives.Mounter. Containers use the host's mount daemon. A virtual
// machine has its own, which reaches the servers through the proxy in the host's.
type Mounter struct {
	*mounter.Client
	Runtime *Runtime
	Servers []string
	Key     *trust.Key
	Log     *slog.Logger

	flushing sync.Map // sandbox to the time.Time of its first failed Release
}

// Mount is as in mounter.Client.
func (m *Mounter) Mount(ctx context.Context, r mounter.Request) error {
	_, err := m.Ensure(ctx, r)
	return err
}

// Ensure is as in mounter.Client. A guest can read its token, so it gets one for only
// the path and mode of the mount.
func (m *Mounter) Ensure(ctx context.Context, r mounter.Request) (existed bool, err error) {
	if !m.Runtime.IsVM(r.Sandbox) {
		return m.Client.Ensure(ctx, r)
	}
	if err := m.Start(ctx); err != nil {
		return false, err
	}
	claims, _, err := capability.Parse(r.Token)
	if err != nil {
		return false, err
	}
	if existed, err = m.inGuest(ctx, vminit.OpMount, r); !errs.Is(err, errs.NotExist) || claims.Mode != meta.ReadWrite {
		return existed, err
	}
	// A reader may come before the writer that creates the path.
	session, err := fuseclient.Open(ctx, fuseclient.Config{
		Servers: m.Servers, Network: rpc.TCP{}, Token: r.Token, Drive: r.Drive, Path: r.Path, CreatePath: true, Cache: -1, Log: m.Log,
	})
	if err == nil {
		err = session.Close(ctx)
	}
	if err != nil {
		return false, err
	}
	return m.inGuest(ctx, vminit.OpMount, r)
}

// inGuest leaves a frozen guest alone. Requests thaw it first, so the caller only wants
// to repair its mounts, which are intact.
func (m *Mounter) inGuest(ctx context.Context, op string, r mounter.Request) (existed bool, err error) {
	reply := vminit.Reply{Existed: true}
	err = m.Runtime.withVM(ctx, r.Sandbox, func(rec *record) (err error) {
		if rec.VM.Frozen && !rec.VM.Adopting {
			return nil
		}
		if op == vminit.OpMount {
			if r.Token, err = m.Runtime.tokens.issue(m.Key, rec, r); err != nil {
				return err
			}
		}
		reply, err = m.Runtime.ask(ctx, r.Sandbox, op, vminit.Request{Mount: r})
		return err
	})
	return reply.Existed, err
}

func (m *Mounter) atPath(ctx context.Context, op, sandbox, at string) error {
	_, err := m.inGuest(ctx, op, mounter.Request{Mount: mounter.Mount{Sandbox: sandbox, At: at}})
	return err
}

// Unmount is as in mounter.Client.
func (m *Mounter) Unmount(ctx context.Context, sandbox string, pid int, at string) error {
	if !m.Runtime.IsVM(sandbox) {
		return m.Client.Unmount(ctx, sandbox, pid, at)
	}
	return m.atPath(ctx, vminit.OpUnmount, sandbox, at)
}

// Block is as in mounter.Client.
func (m *Mounter) Block(ctx context.Context, sandbox string, pid int, at string) error {
	if !m.Runtime.IsVM(sandbox) {
		return m.Client.Block(ctx, sandbox, pid, at)
	}
	return m.atPath(ctx, vminit.OpBlock, sandbox, at)
}

// Watch is as in mounter.Client, except that a daemon which must not stay stopped counts as dead.
func (m *Mounter) Watch(ctx context.Context) (stopped bool, err error) {
	if stopped, err = m.Client.Watch(ctx); err != nil || !stopped {
		return stopped, err
	}
	return m.staysStopped(ctx)
}

// staysStopped is false while guests need the daemon's proxy, unless their writes are to be discarded.
func (m *Mounter) staysStopped(ctx context.Context) (bool, error) {
	if m.Discarded() {
		return true, nil
	}
	all, err := m.Runtime.List(ctx)
	return !slices.ContainsFunc(all, func(s node.State) bool { return s.Isolation == node.IsolationVM && s.PID != 0 }), err
}

// Release is as in mounter.Client, but also ends a guest's processes, and gives up on
// the guest after flushPatience.
func (m *Mounter) Release(ctx context.Context, sandbox string, pid int) error {
	if pid == 0 || !m.Runtime.IsVM(sandbox) {
		m.flushing.Delete(sandbox)
		return m.Client.Release(ctx, sandbox, pid)
	}
	if m.Discarded() && m.PID() == 0 {
		return nil
	}
	err := m.Runtime.withVM(ctx, sandbox, func(rec *record) error { return m.drain(ctx, rec) })
	if err == nil {
		return nil
	}
	if since, _ := m.flushing.LoadOrStore(sandbox, time.Now()); time.Since(since.(time.Time)) < flushPatience {
		return err
	}
	m.Log.Error("a guest does not flush its drives; its buffered writes are lost", "sandbox", sandbox, "err", err)
	return nil
}

// drain publishes all that a guest has written, and halts it.
func (m *Mounter) drain(ctx context.Context, rec *record) error {
	if rec.VM.Paused || rec.VM.Adopting || !rec.alive() { // it was quiesced, and has not run since
		return nil
	}
	if err := m.Start(ctx); err != nil { // for the proxy
		return err
	}
	if err := m.Runtime.unpause(rec); err != nil { // its freeze may have failed
		return err
	}
	if err := m.Runtime.tell(ctx, rec.ID, vminit.OpRelease, vminit.Request{}); err != nil {
		return err
	}
	// Files that are still open take writes until their processes end.
	err := m.Runtime.tell(ctx, rec.ID, vminit.OpHalt, vminit.Request{})
	awaitExit(rec)
	if !rec.alive() { // it may power off before its answer arrives
		return nil
	}
	return err
}

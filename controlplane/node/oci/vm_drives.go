package oci

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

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
	narrow, mayCreate := r, claims.Mode == meta.ReadWrite
	if narrow.Token, err = guestToken(m.Key, claims, r.Mount); err != nil {
		return false, err
	}
	if existed, err = m.inGuest(ctx, vminit.OpMount, narrow); !errs.Is(err, errs.NotExist) || !mayCreate {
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
	return m.inGuest(ctx, vminit.OpMount, narrow)
}

func guestToken(key *trust.Key, claims capability.Claims, m mounter.Mount) (string, error) {
	labels := map[string]string{meta.LabelUntrusted: "true"}
	maps.Copy(labels, claims.Labels)
	claims.Path, claims.Mode, claims.Labels = m.Path, m.Mode, labels
	return capability.Sign(key, claims)
}

// inGuest leaves a frozen guest alone. Requests thaw it first, so the caller only wants
// to repair or flush its mounts, which are intact and flushed.
func (m *Mounter) inGuest(ctx context.Context, op string, r mounter.Request) (existed bool, err error) {
	reply := vminit.Reply{Existed: true}
	err = m.Runtime.withVM(ctx, r.Sandbox, func(rec *record) (err error) {
		if !rec.VM.Frozen || rec.VM.Adopting && op != vminit.OpRelease {
			reply, err = m.Runtime.ask(ctx, r.Sandbox, op, vminit.Request{Mount: r})
		}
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

// Release is as in mounter.Client, but gives up on a guest after flushPatience.
func (m *Mounter) Release(ctx context.Context, sandbox string, pid int) error {
	if pid == 0 || !m.Runtime.IsVM(sandbox) {
		m.flushing.Delete(sandbox)
		return m.Client.Release(ctx, sandbox, pid)
	}
	if runs, err := m.Runs(ctx); err != nil || !runs {
		return err // without the proxy it cannot flush
	}
	err := m.atPath(ctx, vminit.OpRelease, sandbox, "")
	if err == nil {
		return nil
	}
	if since, _ := m.flushing.LoadOrStore(sandbox, time.Now()); time.Since(since.(time.Time)) < flushPatience {
		return err
	}
	m.Log.Error("a guest does not flush its drives; its buffered writes are lost", "sandbox", sandbox, "err", err)
	return nil
}

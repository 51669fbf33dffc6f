package vminit

import (
	"context"
	"crypto/ed25519"
	"log/slog"
	"os"

	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/proxy"
	"agentdrive/internal/errs"
	"agentdrive/internal/obs"
)

// sandboxID names the only sandbox to the guest's mount daemon. A fork keeps it.
const sandboxID = "vm"

// BufferMiB bounds a guest's block cache, and the buffered writes of each of its mounts.
func BufferMiB(sandboxMiB int) int { return min(max(sandboxMiB/32, 16), 256) }

func (m *machine) changeMount(ctx context.Context, op string, r mounter.Request) (existed bool, err error) {
	if m.rotated && op == OpMount {
		return false, errs.E("", errs.Access, "the cluster key was rotated since this virtual machine first mounted a drive", nil).
			WithHint("copy its files out and create the sandbox again")
	}
	if err := m.serveDrives(ctx); err != nil {
		return false, err
	}
	switch r.Sandbox, r.PID = sandboxID, m.server.Pid; op {
	case OpUnmount:
		return false, m.drives.Unmount(ctx, r.Sandbox, r.PID, r.At)
	case OpBlock:
		return false, m.drives.Block(ctx, r.Sandbox, r.PID, r.At)
	}
	return m.drives.Ensure(ctx, r)
}

// followKey makes mounts fail after a rotation of the cluster key. They would wait forever
// for servers with the old one, and the guest could not be frozen again.
func (m *machine) followKey(ctx context.Context, cluster ed25519.PublicKey) (err error) {
	if cluster == nil || cluster.Equal(m.boot.Cluster) {
		return nil
	}
	if m.rotated, err = m.drives.Runs(ctx); err != nil {
		return err
	}
	m.boot.Cluster = cluster
	return m.drives.Disown(ctx)
}

// serveDrives starts the mount daemon in this process, which the kernel never kills.
func (m *machine) serveDrives(ctx context.Context) error {
	if runs, err := m.drives.Runs(ctx); runs || err != nil {
		return err
	}
	network, err := proxy.NewNetwork(Proxy)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(m.drives.Dir, 0o700); err != nil {
		return err
	}
	servers, err := network.Servers(ctx)
	if err != nil {
		return err
	}
	started := make(chan error, 2)
	go func() {
		started <- mounter.Serve(context.Background(), mounter.Config{
			Dir: m.drives.Dir, Servers: servers, Network: network, Helper: []string{Command, helperStage},
			Guest: mounter.Guest{Cluster: m.boot.Cluster, Buffer: BufferMiB(m.boot.MemoryMiB) << 20},
			Log:   slog.New(slog.NewTextHandler(obs.LogWriter(os.Stderr), &slog.HandlerOptions{Level: slog.LevelWarn})),
		}, func() { started <- nil })
	}()
	return <-started
}

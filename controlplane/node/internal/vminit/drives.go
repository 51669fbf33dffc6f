package vminit

import (
	"cmp"
	"context"
	"log/slog"
	"os"

	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/proxy"
)

// sandboxID names the only sandbox to the guest's mount daemon. A fork keeps it.
const sandboxID = "vm"

// BufferMiB bounds a guest's block cache, and the buffered writes of each of its mounts.
func BufferMiB(sandboxMiB int) int { return min(max(sandboxMiB/32, 16), 256) }

func (m *machine) changeMount(ctx context.Context, op string, r mounter.Request) (existed bool, err error) {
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

// serveDrives starts the mount daemon in this process, which the kernel never kills.
func (m *machine) serveDrives(ctx context.Context) error {
	if runs, err := m.drives.Runs(ctx); runs || err != nil {
		return err
	}
	network, err := proxy.NewNetwork(Proxy)
	if err := cmp.Or(err, os.MkdirAll(m.drives.Dir, 0o700)); err != nil {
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
			Log:   slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
		}, func() { started <- nil })
	}()
	return <-started
}

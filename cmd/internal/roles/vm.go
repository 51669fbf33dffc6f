package roles

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"

	"agentdrive/controlplane/node/oci"
	"agentdrive/fuseclient/proxy"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/obs"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/metaclient"
)

func guestProxyDir(mounterDir string) string { return filepath.Join(mounterDir, "guests") }

func vmConfig(c ControlPlane) *oci.VMConfig {
	if c.Config.VM == nil {
		return nil
	}
	return &oci.VMConfig{Kernel: c.Config.VM.Kernel, CPU: c.Config.VM.CPU, Emulated: c.Config.VM.Emulated, Cluster: c.Key.Origin(), ProxyDir: guestProxyDir(c.Data.Mounter())}
}

// serveGuests runs the proxy of virtual machines in the mount daemon, so that their
// drives work while the control plane is down. It is idle until a guest connects.
func serveGuests(ctx context.Context, c MounterConfig, log *slog.Logger) error {
	dir := guestProxyDir(c.Dir)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	l, err := ctl.Socket(filepath.Join(dir, oci.ProxySocket), 0o666) // c.Dir is private
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { l.Close() })
	go func() {
		first, err := l.Accept()
		var mc *metaclient.Client
		if err == nil {
			mc, err = metaclient.New(metaclient.Config{Servers: c.Servers, Network: rpc.TCP{}, Server: c.Key.Public()})
		}
		if err == nil {
			s := &proxy.Server{Network: rpc.TCP{}, Map: mc.Map, Log: log, Metrics: obs.NewRegistry()}
			err = errors.Join(s.Serve(ctx, &primedListener{Listener: l, first: first}), mc.Close())
		}
		if ctx.Err() == nil {
			log.Error("the proxy for virtual machines has failed", "err", err)
		}
	}()
	return nil
}

// primedListener first returns a connection that was already accepted.
type primedListener struct {
	net.Listener
	first net.Conn
	once  sync.Once
}

func (l *primedListener) Accept() (conn net.Conn, err error) {
	l.once.Do(func() { conn = l.first })
	if conn != nil {
		return conn, nil
	}
	return l.Listener.Accept()
}

// Shelve implements node.Shelver. Once `down --force` has stopped the mount daemon, a
// guest that could not be saved is ended.
func (h *host) Shelve(ctx context.Context, id string) error {
	_, failedBefore := h.unsaved.LoadAndDelete(id)
	if h.mounter == nil || failedBefore && h.mounter.PID() == 0 && h.runtime.Hibernation(id) == nil {
		return h.Suspend(ctx, id)
	}
	err := h.local.Shelve(ctx, id)
	if err != nil {
		h.unsaved.Store(id, true)
	}
	return err
}

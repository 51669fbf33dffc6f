package roles

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"path/filepath"
	"time"

	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/api"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder"
	"agentdrive/controlplane/node/egress"
	"agentdrive/controlplane/node/kube"
	"agentdrive/controlplane/node/oci"
	"agentdrive/controlplane/node/podhost"
	"agentdrive/controlplane/platform"
	"agentdrive/controlplane/replica"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
	"agentdrive/internal/relay"
	"agentdrive/metaserver/metaclient"
	"agentdrive/volumes"
)

// openMachines returns nil unless the cluster's workloads are virtual machines. What it starts ends with ctx.
func openMachines(ctx context.Context, c NodeAgent, settings *builder.Settings, catalog *volumes.Catalog, mounts *mounter.Client) (*podhost.Machines, error) {
	cluster, err := kube.LoadSettings(filepath.Join(c.Settings, "kubernetes.json"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // containers do not need it
		c.Log.Error("cannot read the settings of virtual machines", "err", err)
	}
	dir, key := filepath.Join(string(c.Data), "machines"), c.Cluster.Key
	if err != nil || cluster.VM == nil {
		return nil, podhost.CheckNoMachines(dir)
	}
	inside, program, err := publishInside(plane.Dir(dir), settings) // containers must not see its sockets
	if err != nil {
		return nil, err
	}
	authority, err := egress.ClusterAuthority(key)
	if err != nil {
		return nil, err
	}
	if _, err := publishAuthority(authority, inside, settings); err != nil {
		return nil, err
	}
	for socket, service := range map[string]string{node.APISocket: cluster.API, node.GatewaySocket: cluster.Gateway} {
		if err := relayGuests(ctx, c, filepath.Join(inside, socket), service); err != nil {
			return nil, err
		}
	}
	mc, err := metaclient.New(metaclient.Config{Servers: c.Cluster.Servers, Network: c.Cluster.Network, Key: key})
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { mc.Close() })
	return podhost.OpenMachines(ctx, podhost.MachineConfig{
		Runtime: oci.Config{
			Dir: dir, Program: program, Args: []string{"guest"}, Inside: inside, Env: settings.Env,
			VM:       &oci.VMConfig{CPU: cluster.VM.CPU, Emulated: cluster.VM.Emulated, Cluster: key.Origin(), ProxyDir: guestProxyDir(c.Data.Mounter())},
			Memories: platform.StateStore(catalog), Key: key, Servers: c.Cluster.Servers, Log: c.Log,
		},
		Mounter: mounts, Authority: authority, Registries: registries(settings),
		SharedImages: func(ctx context.Context) ([]string, error) { return kube.SharedImages(ctx, kernel.NewCluster(mc)) },
	})
}

// relayGuests passes requests at a socket on to the control plane's Service, with the guest that sent each.
func relayGuests(ctx context.Context, c NodeAgent, socket, service string) error {
	l, err := ctl.Socket(socket, 0o666)
	if err != nil {
		return err
	}
	proxy := &httputil.ReverseProxy{
		FlushInterval: relay.FlushInterval, BufferPool: relay.Buffers{}, ErrorLog: slog.NewLogLogger(c.Log.Handler(), slog.LevelDebug),
		Transport: &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute},
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host, r.Out.URL.RawQuery = "http", service, r.In.URL.RawQuery
			replica.PassCaller(r.Out, c.Cluster.Key)
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			api.WriteError(w, errs.E("", errs.Unavailable, "the node cannot reach the control plane", err))
		},
	}
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).EnableFullDuplex() // HTTP/1 supports it
		proxy.ServeHTTP(w, r)
	})
	go func() {
		if err := api.Serve(ctx, &fairListener{Listener: l}, serve, c.Log); err != nil {
			c.Log.Error("virtual machines cannot reach the control plane", "err", err)
		}
	}()
	return nil
}

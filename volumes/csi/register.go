package csi

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"

	"google.golang.org/grpc"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/rpc"
)

// registrar tells the kubelet where the driver listens.
type registrar struct {
	registration.UnimplementedRegistrationServer
	endpoint string
	log      *slog.Logger
}

// Register announces the socket endpoint in the kubelet's plugins_registry directory,
// until stop is called.
func Register(dir, endpoint string, log *slog.Logger) (stop func() error, err error) {
	socket := filepath.Join(dir, Name+"-reg.sock")
	l, err := ctl.Socket(socket, 0o600)
	if err != nil {
		return nil, err
	}
	server := grpc.NewServer()
	registration.RegisterRegistrationServer(server, registrar{endpoint: endpoint, log: log})
	served := make(chan error, 1)
	go func() { served <- rpc.Serve(server, l) }()
	return func() error {
		server.Stop()
		return errors.Join(<-served, os.Remove(socket))
	}, nil
}

func (r registrar) GetInfo(context.Context, *registration.InfoRequest) (*registration.PluginInfo, error) {
	return &registration.PluginInfo{Type: registration.CSIPlugin, Name: Name, Endpoint: r.endpoint, SupportedVersions: []string{"1.0.0"}}, nil
}

func (r registrar) NotifyRegistrationStatus(_ context.Context, status *registration.RegistrationStatus) (*registration.RegistrationStatusResponse, error) {
	if !status.PluginRegistered {
		r.log.Warn("the kubelet has refused the driver; it will retry", "err", status.Error)
	}
	return &registration.RegistrationStatusResponse{}, nil
}

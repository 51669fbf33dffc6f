package roles

import (
	"context"
	"encoding/json"
	"log/slog"

	"agentdrive/cmd/internal/admin"
	"agentdrive/controlplane/platform"
	"agentdrive/fuseclient"
	"agentdrive/internal/rpc"
	"agentdrive/metaserver/metaclient"
)

// consoleStorage connects the console to the cluster. The caller closes the Link.
func (r Runner) consoleStorage(c ControlPlane, mc *metaclient.Client, log *slog.Logger) (*platform.ConsoleStorage, error) {
	link, err := fuseclient.NewLink(fuseclient.LinkConfig{Servers: c.Servers, Network: rpc.TCP{}, Key: c.Key, Cache: 16 << 20, Log: log})
	cluster := admin.New(r.Version, mc, c.Key)
	return &platform.ConsoleStorage{Meta: mc, Link: link, Status: func(ctx context.Context) ([]byte, error) {
		status, err := cluster.Status(ctx)
		if err != nil {
			return nil, err
		}
		return json.Marshal(status)
	}}, err
}

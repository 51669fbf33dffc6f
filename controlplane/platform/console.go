package platform

import (
	"context"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/service/console"
	"agentdrive/metaserver/meta"
)

// ConsoleStorage gives the console access to the storage cluster.
type ConsoleStorage = console.Storage

func (p *Platform) consoleService() api.Service {
	return &console.Service{
		Storage: p.Console, OperatorWorkspace: p.Workspace, Version: p.Version, FindDrive: p.drives.Find,
		Token: func(d meta.DriveInfo, mode meta.MountMode) (string, error) {
			return p.Tokens.Issue(d, "/", mode, "console")
		},
		Workloads: func(ctx context.Context, workspace string) (map[string]console.Workload, error) {
			running, err := workloads{p}.Running(ctx, workspace)
			byID := map[string]console.Workload{}
			for _, w := range running {
				byID[w.ID] = console.Workload{Type: w.Type, Name: w.Name}
			}
			return byID, err
		},
	}
}

func (p *Platform) withConsole(next http.Handler) http.Handler {
	return console.Site{API: next, Gateway: p.run, Who: p.Directory}
}

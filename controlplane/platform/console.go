package platform

import (
	"context"
	"net/http"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/identity"
	"agentdrive/controlplane/internal/service/console"
	"agentdrive/controlplane/internal/service/drive"
	"agentdrive/controlplane/internal/service/drivefiles"
	"agentdrive/metaserver/meta"
)

// ConsoleStorage gives the console access to the storage cluster.
type ConsoleStorage = console.Storage

func (p *Platform) consoleService() api.Service {
	return &console.Service{
		Storage: p.Console, OperatorWorkspace: p.Workspace, Version: p.Version, FindDrive: p.drives.Find,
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

// filesService has no routes without access to the storage cluster.
func (p *Platform) filesService() api.Service {
	s := &drivefiles.Service{
		SessionName: console.FilesSession, Access: p.filesAccess,
		Token: func(who identity.Principal, d meta.DriveInfo, mode meta.MountMode) (string, error) {
			return drive.IssueAs(p.Tokens, who, d, "/", mode, "console")
		},
	}
	if p.Console != nil {
		s.Link = p.Console.Link
	}
	return s
}

// filesAccess lets administrators browse every drive of their workspace.
func (p *Platform) filesAccess(ctx context.Context, who identity.Principal, name string) (drivefiles.Access, error) {
	if who.Role == identity.RoleAdmin {
		d, err := p.drives.Find(ctx, who.Workspace, name)
		return drivefiles.Access{Drive: d, Path: "/", Mode: meta.ReadWrite}, err
	}
	a, err := p.drives.OpenBucket(ctx, drive.S3Caller{Principal: who}, name)
	return drivefiles.Access{Drive: a.Drive, Path: a.Path, Mode: a.Mode}, err
}

func (p *Platform) withConsole(next http.Handler) http.Handler {
	return console.Site{API: next, Gateway: p.run, Who: p.Directory}
}

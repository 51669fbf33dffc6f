package main

import (
	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/roles"
	"agentdrive/cmd/internal/session"
	"agentdrive/internal/trust"
)

// deps wires the commands to the servers, the client and the filesystem.
func deps(version string) cli.Deps {
	runner := roles.Runner{Version: version}
	return cli.Deps{
		Version: version,
		Connect: func(servers []string, key *trust.Key) (cli.Cluster, error) {
			return admin.Connect(version, servers, key)
		},
		Run:   runner.Run,
		Serve: runner.Serve,

		ControlPlane: runner.ControlPlane,
		EndSandboxes: runner.EndSandboxes,
		ServeMounter: runner.Mounter,
		NodeAgent:    runner.NodeAgent,
		Proxy:        runner.Proxy,
		S3:           runner.S3,
		Watch:        session.Watch,
		WithSession:  session.With,
		EndAbandoned: session.EndAbandoned,
	}
}

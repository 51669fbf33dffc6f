package main

import (
	"agentdrive/cmd/internal/admin"
	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/hostconfig"
	"agentdrive/cmd/internal/session"
	"agentdrive/internal/trust"
)

// deps wires the commands to what they run.
func deps(version string) cli.Deps {
	return cli.Deps{
		Version:    version,
		HostConfig: hostconfig.ForCommands(),
		Connect: func(servers []string, key *trust.Key) (cli.Cluster, error) {
			return admin.Connect(version, servers, key)
		},
		Watch:       session.Watch,
		WithSession: session.With,
		HostDeps:    hostDeps(version),
	}
}

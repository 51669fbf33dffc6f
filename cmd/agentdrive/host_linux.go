package main

import (
	"os"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/roles"
	"agentdrive/cmd/internal/session"
	"agentdrive/internal/daemon/ioflusher"
)

// hostDeps wires the commands to the servers and the filesystem.
func hostDeps(version string) cli.HostDeps {
	runner := roles.Runner{Version: version, Guest: guestProgram}
	return cli.HostDeps{
		Run:   runner.Run,
		Serve: runner.Serve,

		ControlPlane: runner.ControlPlane,
		EndSandboxes: runner.EndSandboxes,
		ServeMounter: runner.Mounter,
		NodeAgent:    runner.NodeAgent,
		Proxy:        runner.Proxy,
		S3:           runner.S3,
		EndAbandoned: session.EndAbandoned,
	}
}

// markFlusher may execute the program again. The writeback of a volume passes through
// its daemon and through servers, which may be on the same host. With one node they
// run inside up.
func markFlusher() {
	if len(os.Args) < 2 {
		return
	}
	switch os.Args[1] {
	case "volume-daemon", "metaserver", "chunkserver", "up":
		ioflusher.Restart(true)
	case "controlplane": // a child of up; its sandboxes must not inherit the state
		ioflusher.Restart(false)
	}
}

//go:build linux

// Command program is the first process of a sandbox, without the rest of agentdrive, which embeds it.
package main

import (
	"fmt"
	"os"
	"path"
	"syscall"

	"agentdrive/cmd/internal/guestmain"
	"agentdrive/controlplane/node"
)

// version can be set by the build: -ldflags "-X main.version=...".
var version string

func main() {
	if guestmain.Selected(os.Args) {
		os.Exit(guestmain.Main(version))
	}
	// Other commands, such as the MCP bridge, are those of the whole program.
	whole := path.Join(node.InsideDir, node.CurrentProgram)
	err := syscall.Exec(whole, os.Args, os.Environ())
	fmt.Fprintf(os.Stderr, "agentdrive: cannot run %s: %v\n", whole, err)
	os.Exit(1)
}

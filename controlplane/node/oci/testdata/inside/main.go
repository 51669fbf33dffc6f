// Command inside runs in the sandboxes of the tests: without arguments it is the
// first process, with one it tries what a sandbox must not be able to do.
package main

import (
	"context"
	"fmt"
	"net"
	"os"

	"agentdrive/controlplane/guest"
	"agentdrive/controlplane/node"
)

func main() {
	if len(os.Args) > 1 {
		attack(os.Args[1], os.Args[2:])
		return
	}
	work, err := guest.AwaitWork()
	var l net.Listener
	if err == nil {
		l, err = net.FileListener(os.NewFile(node.ListenFD, "api"))
	}
	if err == nil {
		err = guest.Run(context.Background(), guest.Config{Listener: l, Work: work, Refusals: os.Stderr})
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

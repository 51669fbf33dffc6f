//go:build linux

// Package guestmain is the first process of a sandbox. Every start pays for the initialization of its imports.
package guestmain

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path"
	"runtime"

	"agentdrive/cmd/internal/release"
	"agentdrive/controlplane/guest"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/builder/buildstep"
	"agentdrive/internal/errs"
)

const (
	// Port is where a sandbox's own processes find its API.
	Port = ":8080"
	// MCPBridge is the command of this program for guest.Config.MCPBridge.
	MCPBridge = "mcp-bridge"
)

// Selected reports whether a process with this command line must call Main.
func Selected(args []string) bool { return len(args) == 2 && args[1] == "guest" || isBuildStep(args) }

func isBuildStep(args []string) bool { return len(args) > 2 && args[1] == buildstep.Command }

// Main returns the exit code of the process. An empty version stands for that of the release.
func Main(version string) int {
	if isBuildStep(os.Args) {
		return buildstep.Main(os.Args[2], os.Args[3:])
	}
	runtime.MemProfileRate = 0 // guests are not profiled, and sampling costs memory in every sandbox
	if err := Run(context.Background(), cmp.Or(version, release.Version()), os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "agentdrive:", err)
		if hint := errs.HintOf(err); hint != "" {
			fmt.Fprintln(os.Stderr, "hint:", hint)
		}
		return 1
	}
	return 0
}

// Run serves the API of the sandbox.
func Run(ctx context.Context, version string, stderr io.Writer) error {
	work, err := guest.AwaitWork()
	if err != nil {
		return err
	}
	handover, err := guest.TakeHandover()
	if err != nil {
		return err
	}
	fd := node.ListenFD
	if handover != nil {
		fd = handover.Listener
	}
	var l net.Listener
	if !work.GVisor {
		if l, err = inheritedListener(fd); err != nil {
			return err
		}
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cfg := guest.Config{
		MCPBridge: []string{self, MCPBridge, "--"},
		Listener:  l, Listen: Port, Version: version, Work: work, Refusals: stderr,
		Upgrade: path.Join(node.InsideDir, node.CurrentProgram), Handover: handover,
		Doors: []guest.Door{
			{Listen: node.InsideAPI, Socket: path.Join(node.InsideDir, node.APISocket)},
			{Listen: node.InsideGateway, Socket: path.Join(node.InsideDir, node.GatewaySocket)},
		},
	}
	if work.VM { // it has only the copy of the program that it booted with
		cfg.Upgrade, cfg.Doors[0].Address, cfg.Doors[1].Address = "", node.VMAPI, node.VMGateway
	}
	return guest.Run(ctx, cfg)
}

func inheritedListener(fd int) (net.Listener, error) {
	file := os.NewFile(uintptr(fd), "api")
	defer file.Close()
	l, err := net.FileListener(file) // a copy
	if err != nil {
		return nil, errs.E("guest", errs.Usage, "no listening socket was inherited", err).
			WithHint("this internal command runs only inside a sandbox")
	}
	return l, nil
}

//go:build linux

package cli

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path"
	"runtime"
	"strings"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/controlplane/guest"
	"agentdrive/controlplane/guest/codemode"
	"agentdrive/controlplane/guest/mcpbridge"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/oci"
	"agentdrive/internal/errs"
)

// guestPort is where a sandbox's own processes find its API.
const guestPort = ":8080"

// guestCommand is the first process of each sandbox of this program.
func guestCommand() *Command {
	return &Command{Name: "guest", Hidden: true, Run: runGuest, Summary: "serve the API of the sandbox that this runs in"}
}

func runGuest(ctx context.Context, a *App, _ *Input) error {
	runtime.MemProfileRate = 0 // guests are not profiled, and sampling costs memory in every sandbox
	work, err := node.TakeWork()
	if err != nil {
		return err
	}
	handover, err := guest.TakeHandover()
	if err != nil {
		return err
	}
	fd := oci.ListenFD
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
		MCPBridge: []string{self, mcpBridgeCommand().Name, "--"},
		Listener:  l, Listen: guestPort, Version: a.Version, Work: work, Refusals: a.Stderr,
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

// mcpBridgeCommand runs in the instances of functions with the stdio transport.
func mcpBridgeCommand() *Command {
	return &Command{
		Name: "mcp-bridge", Hidden: true, Summary: "serve a stdio MCP server on $PORT",
		Args: []Arg{{Name: "COMMAND", Many: true, Help: "the server and its arguments"}},
		Run: func(ctx context.Context, a *App, in *Input) error {
			server := exec.Command(in.Args[0], in.Args[1:]...)
			server.Stderr = a.Stderr
			return mcpbridge.Run(ctx, server, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:"+os.Getenv("PORT")) })
		},
	}
}

// codeModeCommand is the server of the catalog's blaxel/code-mode.
func codeModeCommand() *Command {
	return &Command{
		Name: "code-mode", Hidden: true, Summary: "serve the API of $OPENAPI_REFERENCE as MCP tools on stdio",
		Run: func(ctx context.Context, a *App, _ *Input) error {
			env := map[string]string{}
			for _, pair := range a.Env {
				name, value, _ := strings.Cut(pair, "=")
				env[name] = value
			}
			api, err := codemode.Load(ctx, env)
			if err != nil {
				return err
			}
			return codemode.NewServer(api, []string{"/proc/self/exe", confineCommand().Name, "--"}).Run(ctx, &mcp.StdioTransport{})
		},
	}
}

// confineCommand starts each script of code mode.
func confineCommand() *Command {
	return &Command{
		Name: "confine", Hidden: true, Summary: "run a command as another user, without sockets or child processes",
		Args: []Arg{{Name: "COMMAND", Many: true, Help: "a user ID, then the command and its arguments"}},
		Run:  func(_ context.Context, _ *App, in *Input) error { return codemode.Confine(in.Args) },
	}
}

//go:build linux

package servercmd

import (
	"context"
	"net"
	"os"
	"os/exec"
	"strings"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/guestmain"
	"agentdrive/controlplane/guest/codemode"
	"agentdrive/controlplane/guest/mcpbridge"
)

// guestCommand is the first process of each sandbox of this program.
func guestCommand() *cli.Command {
	return &cli.Command{Name: "guest", Hidden: true, Run: runGuest, Summary: "serve the API of the sandbox that this runs in"}
}

func runGuest(ctx context.Context, a *cli.App, _ *cli.Input) error {
	return guestmain.Run(ctx, a.Version, a.Stderr)
}

// mcpBridgeCommand runs in the instances of functions with the stdio transport.
func mcpBridgeCommand() *cli.Command {
	return &cli.Command{
		Name: guestmain.MCPBridge, Hidden: true, Summary: "serve a stdio MCP server on $PORT",
		Args: []cli.Arg{{Name: "COMMAND", Many: true, Help: "the server and its arguments"}},
		Run: func(ctx context.Context, a *cli.App, in *cli.Input) error {
			server := exec.Command(in.Args[0], in.Args[1:]...)
			server.Stderr = a.Stderr
			return mcpbridge.Run(ctx, server, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:"+os.Getenv("PORT")) })
		},
	}
}

// codeModeCommand is the server of the catalog's blaxel/code-mode.
func codeModeCommand() *cli.Command {
	return &cli.Command{
		Name: "code-mode", Hidden: true, Summary: "serve the API of $OPENAPI_REFERENCE as MCP tools on stdio",
		Run: func(ctx context.Context, a *cli.App, _ *cli.Input) error {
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
func confineCommand() *cli.Command {
	return &cli.Command{
		Name: "confine", Hidden: true, Summary: "run a command as another user, without sockets or child processes",
		Args: []cli.Arg{{Name: "COMMAND", Many: true, Help: "a user ID, then the command and its arguments"}},
		Run:  func(_ context.Context, _ *cli.App, in *cli.Input) error { return codemode.Confine(in.Args) },
	}
}

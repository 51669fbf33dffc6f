// Package mcpbridge serves an MCP server that speaks stdio over streamable HTTP.
// All clients share one process of the server.
//
// This package is not a supported API.
package mcpbridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"time"

	"agentdrive/controlplane/internal/keepalive"
	"github.com/modelcontextprotocol/go-sdk/mcp"
)

// upstreamVersion is the last protocol version that begins with "initialize".
// Some older servers exit on any other first request.
const upstreamVersion = "2025-11-25"

// Run starts the server and returns when it exits or ctx ends. It calls listen
// only after the handshake, so an open port means that the server works. Output
// other than MCP messages goes to server.Stderr, which must allow concurrent writes.
func Run(ctx context.Context, server *exec.Cmd, listen func() (net.Listener, error)) error {
	transport, stop, err := start(server)
	if err != nil {
		return err
	}
	defer stop()
	client := mcp.NewClient(&mcp.Implementation{Name: "agentdrive", Version: "1"}, &mcp.ClientOptions{Capabilities: &mcp.ClientCapabilities{}})
	upstream, err := client.Connect(ctx, transport, &mcp.ClientSessionOptions{ProtocolVersion: upstreamVersion})
	if err != nil {
		return fmt.Errorf("the MCP handshake failed: %w; the server must speak MCP on stdin and stdout", err)
	}
	defer upstream.Close()
	l, err := listen()
	if err != nil {
		return err
	}
	front := &http.Server{Handler: handler(upstream), ReadHeaderTimeout: 30 * time.Second}
	defer front.Close()
	failed := make(chan error, 2)
	go func() { failed <- front.Serve(l) }()
	go func() { failed <- errors.Join(errors.New("the MCP server has exited"), upstream.Wait()) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return nil
	}
}

// exitWait is how long the server has to exit once its stdin is closed.
const exitWait = 5 * time.Second

// start runs the server. Reading from the transport fails with its exit status.
func start(server *exec.Cmd) (_ mcp.Transport, stop func(), err error) {
	stdin, err := server.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	stdout, err := server.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	if err := server.Start(); err != nil {
		return nil, nil, err
	}
	messages, filtered := io.Pipe()
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		filterOutput(stdout, filtered, cmp.Or(server.Stderr, io.Discard))
		defer time.AfterFunc(exitWait, func() { _ = server.Process.Kill() }).Stop() // it may have only closed stdout
		filtered.CloseWithError(server.Wait())
	}()
	return &mcp.IOTransport{Reader: messages, Writer: stdin, MaxLineLength: -1}, func() {
		_, _ = stdin.Close(), messages.Close() // the session may have closed them
		select {
		case <-exited:
		case <-time.After(exitWait):
			_ = server.Process.Kill()
		}
	}, nil
}

func handler(upstream *mcp.ClientSession) http.Handler {
	info := upstream.InitializeResult()
	server := mcp.NewServer(info.ServerInfo, &mcp.ServerOptions{Instructions: info.Instructions, Capabilities: forwardable(info.Capabilities)})
	server.AddReceivingMiddleware(func(next mcp.MethodHandler) mcp.MethodHandler {
		return func(ctx context.Context, method string, req mcp.Request) (mcp.Result, error) {
			switch p := req.GetParams().(type) {
			case *mcp.ListToolsParams:
				return upstream.ListTools(ctx, p)
			case *mcp.CallToolParamsRaw:
				call := &mcp.CallToolParams{Name: p.Name}
				if len(p.Arguments) > 0 {
					call.Arguments = p.Arguments
				}
				return upstream.CallTool(ctx, call)
			case *mcp.ListPromptsParams:
				return upstream.ListPrompts(ctx, p)
			case *mcp.GetPromptParams:
				return upstream.GetPrompt(ctx, p)
			case *mcp.ListResourcesParams:
				return upstream.ListResources(ctx, p)
			case *mcp.ListResourceTemplatesParams:
				return upstream.ListResourceTemplates(ctx, p)
			case *mcp.ReadResourceParams:
				return upstream.ReadResource(ctx, p)
			case *mcp.CompleteParams:
				return upstream.Complete(ctx, p)
			}
			return next(ctx, method, req)
		}
	})
	mux := http.NewServeMux()
	mux.Handle("/mcp", keepalive.JSON(mcp.NewStreamableHTTPHandler(func(*http.Request) *mcp.Server { return server },
		&mcp.StreamableHTTPOptions{Stateless: true, JSONResponse: true})))
	return mux
}

// forwardable omits the capabilities that need messages from server to client.
func forwardable(all *mcp.ServerCapabilities) *mcp.ServerCapabilities {
	out := &mcp.ServerCapabilities{}
	if all == nil {
		return out
	}
	if all.Tools != nil {
		out.Tools = &mcp.ToolCapabilities{}
	}
	if all.Prompts != nil {
		out.Prompts = &mcp.PromptCapabilities{}
	}
	if all.Resources != nil {
		out.Resources = &mcp.ResourceCapabilities{}
	}
	out.Completions = all.Completions
	return out
}

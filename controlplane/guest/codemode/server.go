// Package codemode is an MCP server with two tools: search runs a script over an
// OpenAPI document, and execute runs one that calls its API. It runs in a function's
// sandbox. Each script gets a Node.js process that has neither the credentials
// nor a network; the server sends its requests for it.
//
// This package is not a supported API.
package codemode

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"
)

//go:embed runner.js
var runner string

const (
	scriptTimeout = time.Minute
	maxScripts    = 4
	maxFetches    = 8         // in flight, for each script
	maxOutput     = 64 << 10  // of console.log
	maxSent       = 128 << 20 // by one script to the server
	firstUser     = 60000     // each running script has a user ID of its own
)

type server struct {
	api      *API
	launcher []string
	users    chan int
}

type arguments struct {
	Code string `json:"code" jsonschema:"A JavaScript function, or the body of an async function that returns the result"`
}

// NewServer returns the MCP server. launcher is a command that passes its
// arguments to Confine.
func NewServer(api *API, launcher []string) *mcp.Server {
	s := &server{api: api, launcher: launcher, users: make(chan int, maxScripts)}
	for i := range maxScripts {
		s.users <- firstUser + i
	}
	out := mcp.NewServer(&mcp.Implementation{Name: "code-mode", Version: "1"}, nil)
	mcp.AddTool(out, &mcp.Tool{
		Name: "search", Annotations: &mcp.ToolAnnotations{ReadOnlyHint: true},
		Description: "Find endpoints in the OpenAPI document of " + api.title + ". The code sees the document as `spec`, with every $ref resolved. " +
			"Return only what you need. Example: async () => Object.keys(spec.paths).filter(p => p.includes('user'))",
	}, s.tool(false))
	mcp.AddTool(out, &mcp.Tool{
		Name: "execute",
		Description: "Call " + api.title + " with fetch(). Paths are relative to `baseUrl` (" +
			api.servers[0].String() + "), and credentials are added for you. " +
			"Use search first. Example: async () => (await fetch('/users?limit=5')).json()",
	}, s.tool(true))
	return out
}

func (s *server) tool(network bool) mcp.ToolHandlerFor[arguments, any] {
	return func(ctx context.Context, _ *mcp.CallToolRequest, in arguments) (*mcp.CallToolResult, any, error) {
		ctx, cancel := context.WithTimeout(ctx, scriptTimeout)
		defer cancel()
		var output boundedBuffer
		text, err := s.run(ctx, in.Code, network, &output)
		if err != nil && ctx.Err() != nil {
			text = fmt.Sprintf("the script did not finish within %v", scriptTimeout)
		} else if err != nil {
			text = err.Error()
		}
		result := &mcp.CallToolResult{IsError: err != nil}
		for _, part := range []string{text, string(output)} {
			if part != "" {
				result.Content = append(result.Content, &mcp.TextContent{Text: strings.ToValidUTF8(part, "\ufffd")})
			}
		}
		return result, nil, nil
	}
}

// boundedBuffer drops what exceeds maxOutput.
type boundedBuffer []byte

func (b *boundedBuffer) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), maxOutput-len(*b))]...)
	return len(p), nil
}

// run starts a script. It reads from stdin and writes to descriptor 3, in lines of JSON.
func (s *server) run(ctx context.Context, code string, network bool, output io.Writer) (string, error) {
	var user int
	select {
	case user = <-s.users:
		defer func() { s.users <- user }()
	case <-ctx.Done():
		return "", ctx.Err()
	}
	messages, childEnd, err := os.Pipe()
	if err != nil {
		return "", err
	}
	defer messages.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	args := slices.Concat(s.launcher, []string{strconv.Itoa(user), "node", "--no-warnings", "--max-old-space-size=384", "-e", runner})
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = []string{"PATH=" + os.Getenv("PATH")}, "/", output, output, []*os.File{childEnd}
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	childEnd.Close()
	if err != nil {
		return "", err
	}
	defer func() { cancel(); _ = cmd.Wait() }() // it is killed once its result is read
	start := map[string]any{"code": code, "spec": s.api.document, "baseUrl": strings.TrimRight(s.api.servers[0].String(), "/")}
	replies := json.NewEncoder(stdin)
	if err := replies.Encode(start); err != nil {
		return "", errors.New("the script's process did not start")
	}
	return s.serve(ctx, json.NewDecoder(io.LimitReader(messages, maxSent)), replies, network)
}

// serve sends a script's requests until it has a result.
func (s *server) serve(ctx context.Context, messages *json.Decoder, replies *json.Encoder, network bool) (string, error) {
	var replying sync.Mutex
	for slots := make(chan struct{}, maxFetches); ; {
		var m struct {
			Fetch         *exchange
			Result, Error string
		}
		switch err := messages.Decode(&m); {
		case err != nil:
			return "", errors.New("the script ended without a result; it may have run out of memory")
		case m.Error != "":
			return "", errors.New(m.Error)
		case m.Fetch == nil:
			return cmp.Or(m.Result, "undefined"), nil
		case !network:
			return "", errors.New("search cannot call the API; use execute")
		}
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return "", ctx.Err()
		}
		go func() {
			reply, err := s.api.fetch(ctx, *m.Fetch)
			reply.ID = m.Fetch.ID
			if err != nil {
				reply.Error = err.Error()
			}
			replying.Lock()
			defer replying.Unlock()
			_ = replies.Encode(reply) // fails if the script has ended
			<-slots
		}()
	}
}

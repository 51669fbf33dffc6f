// Package drivemcp serves a drive as MCP tools, over any transport.
//
// Each call has its own session without leases, so it sees what mounts have written, and an idle
// agent holds nothing. The session has only the caller's subtree and mode, which the servers enforce.
// Paths start at that subtree; ".." is refused, and symbolic links are followed only within it. Snapshots,
// forks, diffs, merges and the history use the cluster key instead, so those tools check the caller's access themselves.
//
// A change of a file is a new file that is renamed over the old one, under a meta.Condition.
//
// This package is not a supported API.
package drivemcp

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"runtime/debug"
	"strings"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/controlplane/api"
	"agentdrive/fuseclient"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// MaxMessage is the size of the largest request that a transport should accept.
const MaxMessage = 32 << 20

const (
	callTimeout = time.Minute
	maxAnswer   = 64 << 10 // bytes of content, names or lines in one answer
	maxFile     = 8 << 20  // write and edit hold a file in memory
)

// Drive is a caller's access to a drive.
type Drive struct {
	Name string         // as the caller knows it
	Info meta.DriveInfo // needed only with Config.Meta
	Path string         // the subtree; clean and absolute
	Mode meta.MountMode
}

// Config describes one caller's view of a drive.
type Config struct {
	Drive Drive
	// Session calls use with a session that has the subtree and mode of d, and takes no leases.
	Session func(ctx context.Context, d Drive, use func(*fuseclient.Client) error) error

	// Meta enables snapshot, fork, diff, merge, log and undo, which also need Find and Fork. It may be nil.
	Meta *metaclient.Client
	// Find returns the caller's access to another drive.
	Find func(ctx context.Context, name string) (Drive, error)
	// Fork creates a fork of Drive at a snapshot, or for "" at its present state.
	Fork func(ctx context.Context, snapshot, name string) error
	// Author names the caller in merges and undos, as Session does in other changes. The default is this host.
	Author string
	// Actor names the connection below Author. The default is random. Session gets it through metaclient.WithActor.
	Actor string
	// Anonymous says that Actor lasts only for this request, because the transport cannot recognize the caller's next one.
	Anonymous bool

	Version string           // of the program
	Schemas *mcp.SchemaCache // optional; for programs that create many servers
	Log     *slog.Logger     // optional
}

type server struct {
	Config
	mcp    *mcp.Server
	inputs map[string]reflect.Type // the arguments of each tool, by its name
}

// NewServer returns a server with the tools for c.Drive.
func NewServer(c Config) *mcp.Server {
	c.Log = cmp.Or(c.Log, slog.Default())
	c.Author = cmp.Or(c.Author, metaclient.Author(context.Background()))
	c.Actor = cmp.Or(c.Actor, "mcp-"+strings.ToLower(rand.Text()[:8]))
	s := &server{Config: c, inputs: map[string]reflect.Type{}, mcp: mcp.NewServer(&mcp.Implementation{Name: "agentdrive", Version: cmp.Or(c.Version, "dev")}, &mcp.ServerOptions{
		Capabilities: &mcp.ServerCapabilities{Tools: &mcp.ToolCapabilities{}}, SchemaCache: c.Schemas,
		Instructions: fmt.Sprintf("The files of drive %s (access: %s), which others may change at the same time. Paths start at /. "+
			"Relative symbolic links are followed. An answer that was cut has the field truncated, which says how to get the rest.", c.Drive.Name, c.Drive.Mode),
	})}
	s.mcp.AddReceivingMiddleware(forCommonClients, s.explainUnknownArguments)
	addFileTool(s, "read", meta.ReadOnly, (*files).read,
		"Read up to 64 KiB of a file, by lines or bytes, and get its version for write, edit and delete. A PNG, JPEG, GIF or WebP file is returned as a picture.")
	addFileTool(s, "write", meta.AppendOnly, (*files).write,
		"Atomically create a file of up to 8 MiB, and its parent directories. Replacing a file needs version or overwrite, and keeps its encoding and line ends.")
	addFileTool(s, "edit", meta.ReadWrite, (*files).edit,
		"Atomically replace exact text in a text file of up to 8 MiB, and keep its encoding. Where lines end in CRLF, LF stands for CRLF.")
	addFileTool(s, "list", meta.ReadOnly, (*files).list, "List a directory in the order of names.")
	addFileTool(s, "move", meta.ReadWrite, (*files).move, "Atomically move or rename a file or directory, and create its new parent directories.")
	addFileTool(s, "delete", meta.ReadWrite, (*files).delete, "Delete a file, symbolic link or directory.")
	addFileTool(s, "find", meta.ReadOnly, (*files).find, "Find files and directories by a glob, except what .gitignore files match. Directories end in a slash.")
	addFileTool(s, "grep", meta.ReadOnly, (*files).grep, "Find the lines of text files that match a regular expression, except in what .gitignore files match.")
	if c.Meta != nil {
		addTool(s, "snapshot", meta.AppendOnly, s.snapshot, "Record the state of the whole drive under a name, for diff and fork. It copies no data.")
		addTool(s, "fork", meta.AppendOnly, s.fork,
			"Create a writable copy of the drive, which copies no data. To work in it, pass its name as the argument fork of the other tools.")
		addTool(s, "diff", meta.ReadOnly, s.diff, "List what a fork or an author has changed, or what has changed since a snapshot.")
		addTool(s, "merge", meta.ReadWrite, s.merge, "Apply the changes of a fork to the drive, completely or not at all. Text is merged by lines.")
		addTool(s, "log", meta.ReadOnly, s.log, "List who changed what, newest first, if the drive keeps a history.")
		addTool(s, "undo", meta.ReadWrite, s.undo, "Take back the changes of one author or actor, completely or not at all, and keep the work of all others.")
		addTool(s, "restore", meta.ReadWrite, s.restore, "Return a file or directory to its state at an entry of the log or at a time, whoever has changed it since.")
		addTool(s, "redo", meta.ReadWrite, s.redo, "Take back the last undo or restore of the drive, whoever has made it. Each further redo goes one further back.")
	}
	return s.mcp
}

// addTool derives the schemas of a tool from its types, and its annotations from its effect.
func addTool[In, Out any](s *server, name string, effect meta.MountMode, run func(context.Context, In) (Out, error), description string) {
	tool := &mcp.Tool{Name: name, Description: description, Annotations: &mcp.ToolAnnotations{
		ReadOnlyHint: effect == meta.ReadOnly, DestructiveHint: new(effect == meta.ReadWrite || name == "write"), OpenWorldHint: new(false),
	}}
	s.inputs[name] = reflect.TypeFor[In]()
	mcp.AddTool(s.mcp, tool, func(ctx context.Context, _ *mcp.CallToolRequest, in In) (_ *mcp.CallToolResult, out Out, err error) {
		defer func() { // the library calls tools in its own goroutines, where a panic would end the control plane
			if p := recover(); p != nil {
				s.Log.Error("panic in an MCP tool", "tool", name, "panic", p, "stack", string(debug.Stack()))
				err = errors.New("internal error; see the server's log")
			}
		}()
		ctx, cancel := context.WithTimeout(metaclient.WithActor(metaclient.WithAuthor(ctx, s.Author), s.Actor), callTimeout)
		defer cancel()
		switch out, err = run(ctx, in); {
		case err == nil:
			return withPicture(out), out, nil
		case ctx.Err() != nil && effect != meta.ReadOnly:
			return nil, out, errors.New("the call did not finish in time, and may have taken effect; check before you repeat it")
		}
		return nil, out, errors.New(api.PublicText(err))
	})
}

// withPicture returns the content that a tool's answer has besides its JSON, or nil.
func withPicture[Out any](out Out) *mcp.CallToolResult {
	if r, ok := any(out).(readResult); ok && r.picture != nil {
		return &mcp.CallToolResult{Content: []mcp.Content{&mcp.ImageContent{Data: r.picture, MIMEType: r.MIMEType}}}
	}
	return nil
}

// inFork is an argument of all file tools.
type inFork struct {
	Fork string `json:"fork,omitempty" jsonschema:"Work in this fork instead of the drive"`
}

func (f inFork) fork() string { return f.Fork }

// addFileTool adds a tool that runs in a session, and needs at least the given mode.
func addFileTool[In interface{ fork() string }, Out any](s *server, name string, need meta.MountMode, run func(*files, In) (Out, error), description string) {
	addTool(s, name, need, func(ctx context.Context, in In) (out Out, _ error) {
		d, err := s.driveOrFork(ctx, in.fork())
		if err != nil {
			return out, err
		}
		if d.Mode > need {
			return out, denied("%s is not allowed, because your access to drive %s is %s", name, d.Name, d.Mode)
		}
		err = s.Session(ctx, d, func(client *fuseclient.Client) (err error) {
			f := newFiles(ctx, client, d.Path)
			defer f.Release()
			if out, err = run(f, in); err == nil && need != meta.ReadOnly {
				err = f.Sync(ctx)
			}
			return err
		})
		return out, err
	}, description)
}

func denied(format string, args ...any) error {
	return errs.E("", errs.Access, "permission denied: "+fmt.Sprintf(format, args...), nil)
}

// budget counts the bytes of an answer.
type budget struct{ used int }

// take reports whether an item with n bytes of text still fits.
func (b *budget) take(n int) bool {
	const framing = 48 // of an item in JSON
	b.used += n + framing
	return b.used <= maxAnswer
}

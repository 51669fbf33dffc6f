package drivemcp

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"testing"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// fixture is a drive with an MCP client, and a session with leases that stands for a mount.
type fixture struct {
	*testing.T
	link   *fuseclient.Link
	admin  *metaclient.Client
	drive  string
	mount  *direct.Scope
	client *mcp.ClientSession
}

func TestTools(t *testing.T) {
	network, id, key, servers := memnet.New(), [16]byte{1}, trust.New(), []string{"meta:1"}
	servertest.Serve(t, network.Host("meta"), "meta:1", id, key)
	chunktest.Serve(t, network.Host("chunk"), "chunk:1", memstore.New(id), chunkserver.Config{Cluster: id, Key: key})
	root := &fixture{T: t}
	admin, err := metaclient.New(metaclient.Config{Servers: servers, Network: network.Host("client"), Key: key})
	root.ok(err)
	t.Cleanup(func() { admin.Close() })
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(id[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	root.ok(admin.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)))
	link, err := fuseclient.NewLink(fuseclient.LinkConfig{Servers: servers, Network: network.Host("client"), Key: key, Log: quiet})
	root.ok(err)
	t.Cleanup(func() { link.Close() })
	for drive, test := range map[string]func(*fixture){
		"ranges": ranges, "encodings": encodings, "huge": hugeFiles, "stale": staleVersions, "editors": concurrentEditors,
		"clients": commonClients, "legacy": legacyText, "utf16": utf16Text, "line-ends": lineEnds, "pictures": pictures, "links": links, "ignored": ignoredFiles, "open": openFile,
		"attributes": attributes, "private": privateDirectories, "locked": lockedFile, "names": names, "searches": searches, "bounds": bounds,
		"subtree": subtree, "modes": modes, "forks": forks, "hooks": gitHooks, "history": history, "actors": actors, "history-bounds": historyBounds, "history-moves": historyMoves,
	} {
		t.Run(drive, func(t *testing.T) {
			t.Parallel()
			f := &fixture{T: t, link: link, admin: admin, drive: drive}
			f.ok(admin.Leader(t.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: drive}, new(meta.DriveInfo)))
			mount, err := fuseclient.Open(t.Context(), fuseclient.Config{Link: link, Drive: drive, Log: quiet})
			f.ok(err)
			t.Cleanup(func() { f.ok(mount.Close(context.Background())) })
			f.mount = direct.New(mount, meta.Cred{UID: 1000, GID: 1000})
			test(f.with("/", meta.ReadWrite))
		})
	}
}

var quiet = slog.New(slog.DiscardHandler)

// with returns a copy of f whose client has other rights.
func (f *fixture) with(subtree string, mode meta.MountMode) *fixture {
	c := Config{Meta: f.admin, Author: "agent" + subtree}
	c.Find = func(ctx context.Context, name string) (Drive, error) {
		d := Drive{Name: name, Path: subtree, Mode: mode}
		err := f.admin.Leader(ctx, 0, meta.CallFindDrive, &meta.DriveCall{Name: name}, &d.Info)
		return d, err
	}
	c.Fork = func(ctx context.Context, snapshot, name string) error {
		_, err := f.admin.Fork(ctx, strings.TrimSuffix(f.drive+"@"+snapshot, "@"), name)
		return err
	}
	c.Session = func(ctx context.Context, d Drive, use func(*fuseclient.Client) error) error {
		client, err := fuseclient.Open(metaclient.WithAuthor(ctx, c.Author), fuseclient.Config{Link: f.link, Drive: d.Name, Path: d.Path, Mode: d.Mode, NoLeases: true, Log: quiet})
		if err != nil {
			return err
		}
		return errors.Join(use(client), client.Close(ctx))
	}
	var err error
	c.Drive, err = c.Find(f.Context(), f.drive)
	f.ok(err)
	near, far := mcp.NewInMemoryTransports()
	_, err = NewServer(c).Connect(f.Context(), far, nil)
	f.ok(err)
	other := *f
	other.client, err = mcp.NewClient(&mcp.Implementation{Name: "test"}, nil).Connect(f.Context(), near, nil)
	f.ok(err)
	f.Cleanup(func() { other.client.Close() })
	return &other
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// call takes "TOOL ARGUMENTS", and returns the answer's JSON, or "error: " and its text.
func (f *fixture) call(request string) string {
	tool, args, _ := strings.Cut(request, " ")
	r, err := f.client.CallTool(f.Context(), &mcp.CallToolParams{Name: tool, Arguments: json.RawMessage(args)})
	if err != nil {
		return "protocol: " + err.Error()
	} else if r.IsError {
		return "error: " + r.Content[0].(*mcp.TextContent).Text
	}
	return r.Content[0].(*mcp.TextContent).Text
}

// want checks that a call succeeds, with text in its answer.
func (f *fixture) want(request, text string) {
	f.Helper()
	if got := f.call(request); got[0] != '{' || !strings.Contains(got, text) {
		f.Errorf("%.200s: got %.400s, want %s", request, got, text)
	}
}

func (f *fixture) refuses(request, text string) {
	f.Helper()
	if got := f.call(request); !strings.HasPrefix(got, "error: ") || !strings.Contains(got, text) {
		f.Errorf("%.200s: got %.400s, want an error with %s", request, got, text)
	}
}

func result[T readResult | written | listing | found | matches | changes | logPage](f *fixture, format string, args ...any) (out T) {
	f.Helper()
	if got := f.call(fmt.Sprintf(format, args...)); json.Unmarshal([]byte(got), &out) != nil {
		f.Fatalf("%.200s: %.400s", format, got)
	}
	return out
}

func (f *fixture) make(name string, op meta.Make) meta.Ino {
	dir, err := f.mount.MkdirAll(f.Context(), path.Dir(name), 0o755)
	f.ok(err)
	op.Parent, op.Name = dir.Ino, path.Base(name)
	a, err := f.mount.Make(f.Context(), op)
	f.ok(err)
	return a.Ino
}

// put creates a file on the mount, and does not sync it.
func (f *fixture) put(name, content string) *fuseclient.File {
	file := f.mount.Open(f.make(name, meta.Make{Mode: meta.ModeRegular | 0o750}))
	f.ok(file.Write(f.Context(), []byte(content), 0))
	return file
}

func (f *fixture) stat(name string) meta.Attr {
	f.Helper()
	a, err := f.mount.Resolve(f.Context(), name)
	f.ok(err)
	return a
}

// has checks a file's content on the mount.
func (f *fixture) has(name, want string) {
	f.Helper()
	a := f.stat(name)
	got := make([]byte, a.Size)
	_, err := f.mount.Open(a.Ino).Read(f.Context(), got, 0)
	if err != nil || string(got) != want {
		f.Errorf("%s has %.200q, want %.200q: %v", name, got, want, err)
	}
}

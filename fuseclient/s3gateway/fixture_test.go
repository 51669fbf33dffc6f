package s3gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/xml"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/signer"

	"agentdrive/chunkserver/chunk/memstore"
	chunkserver "agentdrive/chunkserver/server"
	chunktest "agentdrive/chunkserver/servertest"
	"agentdrive/fuseclient"
	"agentdrive/fuseclient/direct"
	"agentdrive/internal/rpc/memnet"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// fixture is a drive with a gateway, and a session with leases that stands for a mount.
type fixture struct {
	*testing.T
	cfg    Config
	admin  *metaclient.Client
	drive  meta.DriveInfo
	server *httptest.Server
	key    Key
	client *minio.Core
	mount  *direct.Scope
}

const name = "demo" // of the bucket

func TestEndpoint(t *testing.T) {
	network, id := memnet.New(), [16]byte{1}
	cfg := Config{Servers: []string{"meta:1"}, Network: network.Host("client"), Key: trust.New()}
	cfg.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	servertest.Serve(t, network.Host("meta"), "meta:1", id, cfg.Key)
	chunktest.Serve(t, network.Host("chunk"), "chunk:1", memstore.New(id), chunkserver.Config{Cluster: id, Key: cfg.Key})
	admin, err := metaclient.New(metaclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { admin.Close() })
	join := &meta.RegisterCall{Cluster: hex.EncodeToString(id[:]), Server: meta.ServerInfo{ID: 1, Address: "chunk:1", Host: "chunk"}}
	if err := admin.Leader(t.Context(), 0, meta.CallRegister, join, new(meta.MapReply)); err != nil {
		t.Fatal(err)
	}
	for drive, test := range map[string]func(*fixture){
		"objects": objects, "files": files, "bodies": bodies, "refusals": refusals, "races": races, "listings": listings,
		"directories": directories, "uploads": uploads, "quota": quota, "keys": keys, "acls": acls, "subtrees": subtrees, "accounts": accounts,
		"edits": editsDuringGet, "roots": roots, "sums": sumsOfMounts, "growth": growingFile, "parts": partNumbers, "conditions": conditions,
		"counter": counter, "locked": lockedFile, "prefixes": deletedPrefixes, "links": links, "cors": cors, "db": shortName,
		"sync": syncMetadata, "expect": emptyPutWithExpect, "vanished": vanishedDirectory,
	} {
		t.Run(drive, func(t *testing.T) {
			t.Parallel()
			f := &fixture{T: t, cfg: cfg, admin: admin}
			f.drive = f.createDrive(drive)
			mount, err := fuseclient.Open(t.Context(), fuseclient.Config{Servers: cfg.Servers, Network: cfg.Network, Key: cfg.Key, Drive: drive, Log: cfg.Log})
			f.ok(err)
			t.Cleanup(func() { f.ok(mount.Close(context.Background())) })
			f.mount = direct.New(mount, meta.Cred{UID: 1000, GID: 1000})
			f.serve()
			test(f.with(capability.Claims{}))
		})
	}
}

func (f *fixture) createDrive(name string) (d meta.DriveInfo) {
	f.ok(f.admin.Leader(f.Context(), 0, meta.CallCreate, &meta.DriveCall{Name: name}, &d))
	return d
}

// serve starts another gateway, for the keys that are made from now on.
func (f *fixture) serve() (stop func()) {
	g, err := New(f.cfg)
	f.ok(err)
	server := httptest.NewServer(g)
	f.server, stop = server, sync.OnceFunc(func() { server.Close(); f.ok(g.Close()) })
	f.Cleanup(stop)
	return stop
}

// with returns a copy of f that has a new key.
func (f *fixture) with(claims capability.Claims) *fixture {
	claims.Drive, claims.Group = f.drive.ID, f.drive.Group
	key, err := NewKey(f.cfg.Key, name, claims)
	f.ok(err)
	return f.as(key)
}

func (f *fixture) as(key Key) *fixture {
	client, err := minio.NewCore(f.server.Listener.Addr().String(), &minio.Options{
		Creds: credentials.NewStaticV4(key.Access, key.Secret, ""), Region: "any", MaxRetries: 1, TrailingHeaders: true,
	})
	f.ok(err)
	other := *f
	other.key, other.client = key, client
	return &other
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func equal[T comparable](f *fixture, got, want T) {
	f.Helper()
	if got != want {
		f.Errorf("got %.300s, want %.300s", fmt.Sprint(got), fmt.Sprint(want))
	}
}

func (f *fixture) request(method, target, body string, header ...string) *http.Request {
	req, err := http.NewRequestWithContext(f.Context(), method, f.server.URL+"/"+name+"/"+target, strings.NewReader(body))
	f.ok(err)
	req.Header.Set("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD")
	for pair := range slices.Chunk(header, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	return req
}

// send returns the code of an error, or else the body.
func (f *fixture) send(req *http.Request) (string, http.Header) {
	f.Helper()
	res, err := f.server.Client().Do(req)
	f.ok(err)
	defer res.Body.Close()
	equal(f, res.Header.Get("Content-Security-Policy")+" "+res.Header.Get("X-Content-Type-Options"), "sandbox nosniff")
	equal(f, len(res.Header.Values("X-Amz-Request-Id")), 1)
	body, err := io.ReadAll(res.Body)
	f.ok(err)
	var failure struct{ Code string }
	if res.StatusCode < 300 {
		return string(body), res.Header
	} else if xml.Unmarshal(body, &failure) != nil {
		return res.Status, res.Header
	}
	return failure.Code, res.Header
}

func (f *fixture) do(method, target, body string, header ...string) (string, http.Header) {
	return f.send(signer.SignV4(*f.request(method, target, body, header...), f.key.Access, f.key.Secret, "", "any"))
}

// want sends a signed request, and checks the result of send.
func (f *fixture) want(want, method, target, body string, header ...string) http.Header {
	f.Helper()
	got, h := f.do(method, target, body, header...)
	if got != want {
		f.Errorf("%s %.80s %q: got %.200q, want %.200q", method, target, header, got, want)
	}
	return h
}

// names lists a directory through the mount.
func (f *fixture) names(path string) string {
	dir, err := f.mount.Resolve(f.Context(), path)
	f.ok(err)
	var names []string
	for e, err := range f.mount.Names(f.Context(), dir.Ino) {
		f.ok(err)
		names = append(names, e.Name)
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func (f *fixture) make(op meta.Make) meta.Ino {
	op.Parent = cmp.Or(op.Parent, meta.RootIno)
	attr, err := f.mount.Make(f.Context(), op)
	f.ok(err)
	return attr.Ino
}

func random(size int) string {
	b := make([]byte, size)
	rand.Read(b)
	return string(b)
}

package docker

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/internal/trust"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
	"agentdrive/metaserver/servertest"
)

// sockets is a network of Unix sockets in a directory.
type sockets string

func (s sockets) Listen(addr string) (net.Listener, error) {
	return net.Listen("unix", string(s)+"/"+addr)
}

func (s sockets) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", string(s)+"/"+addr)
}

// fakeMounter keeps the drives that are mounted, by volume. The long tests have real mounts.
type fakeMounter struct {
	mounted map[string]meta.DriveID
	flushes int
	failure error // of Unmount
}

func (*fakeMounter) Check(context.Context, Options) error { return nil }

func (m *fakeMounter) Mount(_ context.Context, v *Volume, drive meta.DriveInfo) (bool, error) {
	_, existed := m.mounted[v.Name]
	m.mounted[v.Name] = drive.ID
	return existed, nil
}

func (m *fakeMounter) Flush(context.Context, *Volume) error {
	m.flushes++
	return nil
}

func (m *fakeMounter) Unmount(_ context.Context, v *Volume) error {
	if m.failure == nil {
		delete(m.mounted, v.Name)
	}
	return m.failure
}

// host is a Docker host. Each call goes to a new driver, as after a restart.
type host struct {
	*testing.T
	config Config
	mounts *fakeMounter
}

// newHost returns a host of a cluster with the drive "project".
func newHost(t *testing.T) *host {
	t.Parallel()
	h := &host{T: t}
	root, err := os.MkdirTemp("", "docker") // t.TempDir is too long for sockets
	h.check(err)
	t.Cleanup(func() { h.check(os.RemoveAll(root)) })
	key := trust.New()
	servertest.Serve(t, sockets(root), "meta:1", [16]byte{1}, key)
	h.config.Meta, err = metaclient.New(metaclient.Config{Servers: []string{"meta:1"}, Network: sockets(root), Key: key})
	h.check(err)
	t.Cleanup(func() { h.config.Meta.Close() })
	h.driveCall(meta.CallCreate, "project")
	return h.neighbour()
}

// neighbour returns another host of the same cluster.
func (h *host) neighbour() *host {
	mounts := &fakeMounter{mounted: map[string]meta.DriveID{}}
	c := Config{
		Dir: h.TempDir(), Meta: h.config.Meta, Mounter: mounts, Log: slog.New(slog.DiscardHandler),
		Explain: func(err error) string { return err.Error() + "; " + errs.HintOf(err) },
	}
	h.check(os.MkdirAll(store(c.Dir).records(), 0o700))
	return &host{h.T, c, mounts}
}

// through returns the same host, with its calls to the cluster passing through relay.
func (h *host) through(relay func(method string, forward func() error) error) *host {
	c := h.config
	c.Meta = metaclient.NewRelayed(func(ctx context.Context, method string, call []byte) ([]byte, error) {
		var to struct{ Group uint32 }
		h.check(json.Unmarshal(call, &to))
		var reply json.RawMessage
		err := relay(method, func() error { return h.config.Meta.Leader(ctx, to.Group, method, json.RawMessage(call), &reply) })
		return reply, err
	})
	return &host{h.T, c, h.mounts}
}

func (h *host) check(err error) {
	h.Helper()
	if err != nil {
		h.Fatal(err)
	}
}

func (h *host) driveCall(method, name string) (info meta.DriveInfo) {
	h.Helper()
	h.check(h.config.Meta.Leader(h.Context(), 0, method, &meta.DriveCall{Name: name}, &info))
	return info
}

func (h *host) wantDrives(want string) {
	h.Helper()
	drives, err := h.config.Meta.Drives(h.Context())
	h.check(err)
	var names []string
	for _, d := range drives {
		names = append(names, d.Name)
	}
	if got := strings.Join(names, " "); got != want {
		h.Fatalf("the drives are %q, want %q", got, want)
	}
}

func (h *host) post(path string, body []byte) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	d := &driver{Config: h.config, store: store(h.config.Dir)}
	d.ServeHTTP(w, httptest.NewRequestWithContext(h.Context(), http.MethodPost, path, bytes.NewReader(body)))
	return w
}

func (h *host) call(method string, r request) (reply response) {
	h.Helper()
	body, err := json.Marshal(r)
	h.check(err)
	w := h.post("/VolumeDriver."+method, body)
	h.check(json.Unmarshal(w.Body.Bytes(), &reply))
	if (w.Code == http.StatusOK) != (reply.Err == "") {
		h.Fatalf("%s: status %d with the error %q", method, w.Code, reply.Err)
	}
	return reply
}

func (h *host) ok(method string, r request) response {
	h.Helper()
	reply := h.call(method, r)
	if reply.Err != "" {
		h.Fatalf("%s %s: %s", method, r.Name, reply.Err)
	}
	return reply
}

func (h *host) fails(method string, r request, want string) {
	h.Helper()
	if got := h.call(method, r).Err; got == "" || !strings.Contains(got, want) {
		h.Fatalf("%s %s: got the error %q, want %q", method, r.Name, got, want)
	}
}

// volume returns a request with options in the form "a=b c".
func volume(name, options string) request {
	r := request{Name: name, ID: "container", Opts: map[string]string{}}
	for option := range strings.FieldsSeq(options) {
		key, value, _ := strings.Cut(option, "=")
		r.Opts[key] = value
	}
	return r
}

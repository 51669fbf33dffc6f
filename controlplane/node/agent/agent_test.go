package agent_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// host is a runtime and drives that note what is asked of them.
type host struct {
	guest  string // address of the server in sandbox "s"
	asked  []string
	mounts []node.DriveMount
	fails  error
}

func (h *host) note(format string, args ...any) error {
	h.asked = append(h.asked, fmt.Sprintf(format, args...))
	return h.fails
}

func (h *host) Start(_ context.Context, s node.Spec) (node.State, error) {
	return node.State{ID: s.ID}, nil
}
func (h *host) Delete(_ context.Context, id string) error             { return h.note("delete %s", id) }
func (h *host) List(context.Context) ([]node.State, error)            { return nil, nil }
func (h *host) Images(context.Context) ([]node.Image, error)          { return nil, nil }
func (h *host) Admit(s node.Spec) error                               { return h.note("admit %s", s.ID) }
func (h *host) Restore(_ context.Context, id string) error            { return h.note("restore %s", id) }
func (h *host) Expected(context.Context, node.Spec) ([]string, error) { return nil, nil }

func (h *host) Inherit(_ context.Context, old, heir string) error {
	return h.note("inherit %s %s", old, heir)
}
func (h *host) Release(_ context.Context, id string) error { return h.note("release %s", id) }
func (h *host) Suspend(_ context.Context, id string) error { return h.note("suspend %s", id) }
func (h *host) Unmount(_ context.Context, id, at string) error {
	return h.note("unmount %s %s", id, at)
}
func (h *host) Mounts(context.Context, string) ([]node.DriveMount, error) { return h.mounts, nil }

func (h *host) Mount(_ context.Context, id string, m node.DriveMount) error {
	owner := func(p *uint32) string {
		if p == nil {
			return "-"
		}
		return fmt.Sprint(*p)
	}
	return h.note("mount %s %s %s %s %v %s %s", id, m.Drive, m.DrivePath, m.MountPath, m.Mode == meta.ReadOnly, owner(m.UID), owner(m.GID))
}

func (h *host) Dial(ctx context.Context, id string) (net.Conn, error) {
	if id != "s" {
		return nil, errs.E("dial", errs.NotExist, "no sandbox "+id, nil)
	}
	var d net.Dialer
	return d.DialContext(ctx, "tcp", h.guest)
}

// serve serves the sandboxes of h at /ID/...
func serve(t *testing.T, h *host) *httptest.Server {
	a := agent.New(h, h, h)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, _, _ := strings.Cut(r.URL.Path[1:], "/")
		http.StripPrefix("/"+id, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			a.ServeSandbox(id, w, r)
		})).ServeHTTP(w, r)
	}))
	t.Cleanup(srv.Close)
	return srv
}

func TestDrives(t *testing.T) {
	const ok = `{"success":true,"message":"Drive mounted successfully",`
	long := strings.Repeat("x", 513)
	guest := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, `{"driveUid":1000}`) // for requests that name no uid
	}))
	defer guest.Close()
	for _, c := range []struct {
		name, method, path, body string
		fails                    error
		code                     int
		reply                    string // begins so
		asked                    string
	}{
		{name: "typescript", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/mnt/x"}`, code: 200,
			reply: ok + `"driveName":"d","mountPath":"/mnt/x","drivePath":"/","readOnly":false,"uidMap":"","gidMap":""}`,
			asked: "mount s d / /mnt/x false 1000 -"},
		{name: "all fields, slashes as sent", method: "POST", path: "/drives/mount",
			body: `{"driveName":"D_1-a","mountPath":"mnt/x/","drivePath":"/p/","readOnly":true,"uidMap":"7","gidMap":"0"}`, code: 200,
			reply: ok + `"driveName":"D_1-a","mountPath":"/mnt/x/","drivePath":"/p/","readOnly":true,"uidMap":"7","gidMap":"0"}`,
			asked: "mount s D_1-a /p /mnt/x true 7 0"},
		{
			name: "read_only", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/x","read_only":true}`,
			code: 400, reply: `{"error":"Invalid request: unknown field \"read_only\"; did you mean \"readOnly\"?"}`,
		},
		{
			name: "option in the query", method: "POST", path: "/drives/mount?readOnly=true",
			body: `{"driveName":"d","mountPath":"/x"}`, code: 400, reply: `{"error":"this route takes no query`,
		},
		{name: "tilde", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"~/x"}`, code: 400, reply: `{"error":"mountPath`},
		{name: "no name", method: "POST", path: "/drives/mount", body: `{"mountPath":"/x"}`, code: 400, reply: `{"error":"driveName is required"}`},
		{name: "bad name", method: "POST", path: "/drives/mount", body: `{"driveName":"-d","mountPath":"/x"}`, code: 400, reply: `{"error":"driveName`},
		{name: "no path", method: "POST", path: "/drives/mount", body: `{"driveName":"d"}`, code: 400, reply: `{"error":"mountPath is required"}`},
		{
			name: "long path", method: "POST", path: "/drives/mount",
			body: `{"driveName":"d","mountPath":"/` + long + `"}`, code: 400, reply: `{"error":"mountPath is longer`,
		},
		{name: "up", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/x/../y"}`, code: 400, reply: `{"error":"mountPath`},
		{name: "root", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/."}`, code: 400, reply: `{"error":"mountPath must not`},
		{
			name: "in /proc", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/proc/1"}`,
			code: 400, reply: `{"error":"mountPath \"/proc/1\" would hide`,
		},
		{
			name: "over the platform", method: "POST", path: "/drives/mount",
			body: `{"driveName":"d","mountPath":"/run"}`, code: 400, reply: `{"error":"mountPath \"/run\" would hide`,
		},
		{
			name: "relative subtree", method: "POST", path: "/drives/mount",
			body: `{"driveName":"d","mountPath":"/x","drivePath":"p"}`, code: 400, reply: `{"error":"drivePath`,
		},
		{name: "owner", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/x","uidMap":"-1"}`, code: 400, reply: `{"error":"uidMap`},
		{
			name: "owner of another sandbox", method: "POST", path: "/drives/mount",
			body: `{"driveName":"d","mountPath":"/x","uidMap":"2147483648"}`, code: 400, reply: `{"error":"uidMap`,
		},
		{
			name: "zero byte", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/x\u0000"}`,
			code: 400, reply: `{"error":"mountPath \"/x\\x00\" must not contain a zero`,
		},
		{name: "no JSON", method: "POST", path: "/drives/mount", body: `x`, code: 400, reply: `{"error":"Invalid request`},
		{name: "in use", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/x"}`, fails: errs.E("", errs.Exist, "", nil), code: 409,
			reply: `{"error":"Failed to mount drive: mount path already in use: /x"}`, asked: "mount s d / /x false 1000 -"},
		{name: "denied", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/x"}`,
			fails: errs.E("", errs.Access, "no rule", nil), code: 500,
			reply: `{"error":"Failed to mount drive: permission denied: no rule`, asked: "mount s d / /x false 1000 -"},
		{name: "no drive", method: "POST", path: "/drives/mount", body: `{"driveName":"d","mountPath":"/x"}`,
			fails: errs.E("", errs.NotExist, "no drive d", nil), code: 500,
			reply: `{"error":"Failed to mount drive: no drive d`, asked: "mount s d / /x false 1000 -"},
		{name: "list", method: "GET", path: "/drives/mount", code: 200,
			reply: `{"mounts":[{"driveName":"d","mountPath":"/x","drivePath":"/p","readOnly":true,"uidMap":"7","gidMap":""}]}`},
		{name: "delete as typescript", method: "DELETE", path: "/drives/mount/mnt%2Fdata", code: 200,
			reply: `{"success":true,"message":"Drive unmounted successfully","mountPath":"/mnt/data"}`, asked: "unmount s /mnt/data"},
		{name: "delete as python", method: "DELETE", path: "/drives/mount/mnt/data", code: 200, reply: `{"success":true`, asked: "unmount s /mnt/data"},
		{name: "delete with a slash", method: "DELETE", path: "/drives/mount//mnt/data", code: 200, reply: `{"success":true`, asked: "unmount s /mnt/data"},
		{
			name: "delete with all escaped", method: "DELETE", path: "/drives/mount/%2Fmnt%2Fdata%20x",
			code: 200, reply: `{"success":true`, asked: "unmount s /mnt/data x",
		},
		{name: "delete nothing", method: "DELETE", path: "/drives/mount/", code: 400, reply: `{"error":"mountPath is required"}`},
		{name: "delete what is not there", method: "DELETE", path: "/drives/mount/x", fails: errs.E("", errs.NotExist, "not mounted", nil), code: 500,
			reply: `{"error":"Failed to unmount drive: not mounted`, asked: "unmount s /x"},
		{name: "put", method: "PUT", path: "/drives/mount", code: 405, reply: `{"error":`},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := &host{
				guest: guest.Listener.Addr().String(), fails: c.fails,
				mounts: []node.DriveMount{{Drive: "d", DrivePath: "/p", MountPath: "/x", Mode: meta.ReadOnly, UID: new(uint32(7))}},
			}
			srv := serve(t, h)
			r, err := http.NewRequest(c.method, srv.URL+"/s"+c.path, strings.NewReader(c.body))
			if err != nil {
				t.Fatal(err)
			}
			resp, err := srv.Client().Do(r)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			b, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatal(err)
			}
			if resp.StatusCode != c.code || !strings.HasPrefix(string(b), c.reply) || resp.Header.Get("Content-Type") != "application/json" {
				t.Errorf("%d %s, want %d %s", resp.StatusCode, b, c.code, c.reply)
			}
			if got := strings.Join(h.asked, "; "); got != c.asked {
				t.Errorf("asked for %q, want %q", got, c.asked)
			}
		})
	}
}

// Everything else goes to the server in the sandbox, byte for byte, as it comes.
func TestProxy(t *testing.T) {
	more := make(chan bool)
	guest := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s\n", r.Method, r.RequestURI)
		if strings.Contains(r.RequestURI, "stream") {
			if err := http.NewResponseController(w).Flush(); err != nil {
				t.Error(err)
			}
			<-more
			fmt.Fprintln(w, "more")
		}
	}))
	defer guest.Close()
	srv := serve(t, &host{guest: guest.Listener.Addr().String()})
	get := func(path string) (*http.Response, *bufio.Reader) {
		t.Helper()
		resp, err := srv.Client().Get(srv.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { resp.Body.Close() })
		return resp, bufio.NewReader(resp.Body)
	}
	for _, path := range []string{"/filesystem/%2Ftmp%2Fx", "/filesystem//tmp/x?a=b;c&d", "/drives/mounted", "/"} {
		_, body := get("/s" + path)
		if line, err := body.ReadString('\n'); line != "GET "+path+"\n" {
			t.Errorf("%s arrives as %q, %v", path, line, err)
		}
	}
	_, body := get("/s/stream")
	if line, err := body.ReadString('\n'); err != nil || line != "GET /stream\n" {
		t.Errorf("%q, %v", line, err)
	}
	close(more)
	if line, err := body.ReadString('\n'); err != nil || line != "more\n" {
		t.Errorf("%q, %v", line, err)
	}
	if resp, body := get("/none/x"); resp.StatusCode != http.StatusNotFound {
		line, _ := body.ReadString('\n')
		t.Errorf("a sandbox that is not there: %d %s", resp.StatusCode, line)
	}
}

func TestHealth(t *testing.T) {
	guest := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"status":%q,"keepAliveProcesses":2,"keptUntil":"2030-01-02T03:04:05Z"}`, r.URL.Path)
	}))
	defer guest.Close()
	h := &host{guest: guest.Listener.Addr().String()}
	a := agent.New(h, h, h)
	if got, err := a.Health(context.Background(), "s"); err != nil || got.Processes != 2 || got.Until.Year() != 2030 {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := a.Health(context.Background(), "none"); !errs.Is(err, errs.NotExist) {
		t.Errorf("a sandbox that is not there: %v", err)
	}
}

// A connection that is upgraded carries bytes both ways.
func TestUpgrade(t *testing.T) {
	guest := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()
		fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", r.Header.Get("Upgrade"))
		line, err := rw.ReadString('\n')
		if err != nil && !errors.Is(err, io.EOF) {
			t.Error(err)
		}
		fmt.Fprintf(conn, "echo %s", line)
	}))
	defer guest.Close()
	srv := serve(t, &host{guest: guest.Listener.Addr().String()})
	conn, err := net.Dial("tcp", srv.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "GET /s/ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	in := bufio.NewReader(conn)
	resp, err := http.ReadResponse(in, nil)
	if err != nil || resp.StatusCode != http.StatusSwitchingProtocols {
		t.Fatal(resp, err)
	}
	fmt.Fprint(conn, "hello\n")
	if line, err := in.ReadString('\n'); line != "echo hello\n" {
		t.Errorf("%q, %v", line, err)
	}
}

// A sandbox may answer while the request is still coming.
func TestEarlyAnswer(t *testing.T) {
	guest := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctl := http.NewResponseController(w)
		if err := errors.Join(ctl.EnableFullDuplex(), ctl.Flush()); err != nil {
			t.Error(err)
		}
		if _, err := io.Copy(w, r.Body); err != nil {
			t.Error(err)
		}
	}))
	defer guest.Close()
	srv := serve(t, &host{guest: guest.Listener.Addr().String()})
	conn, err := net.Dial("tcp", srv.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(conn, "POST /s/x HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nfirst")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(conn, " last")
	if b, err := io.ReadAll(resp.Body); string(b) != "first last" {
		t.Errorf("%q, %v", b, err)
	}
}

// What a sandbox wrote is safe before it is deleted, and after.
func TestDelete(t *testing.T) {
	h := &host{}
	a := agent.New(h, h, h)
	if _, err := a.Start(context.Background(), node.Spec{ID: "s"}); err != nil {
		t.Fatal(err)
	}
	if err := a.Delete(context.Background(), "s"); err != nil {
		t.Fatal(err)
	}
	if want := []string{"admit s", "restore s", "release s", "delete s", "release s"}; !slices.Equal(h.asked, want) {
		t.Errorf("%q, want %q", h.asked, want)
	}
	h.asked = nil
	if _, err := a.Start(context.Background(), node.Spec{ID: "s", Replaces: "r"}); err != nil {
		t.Fatal(err)
	}
	if want := []string{"admit s", "inherit r s", "restore s"}; !slices.Equal(h.asked, want) {
		t.Errorf("in the place of another: %q, want %q", h.asked, want)
	}
	h.asked, h.fails = nil, errs.E("", errs.Timeout, "servers are away", nil)
	if err := a.Delete(context.Background(), "s"); !errs.Is(err, errs.Timeout) || len(h.asked) != 1 {
		t.Errorf("%v after %q", err, h.asked)
	}
}

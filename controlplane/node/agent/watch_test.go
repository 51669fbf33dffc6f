package agent_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/agent"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// feeds tell of each drive what a test puts in.
type feeds struct {
	mu     sync.Mutex // guards the fields below
	asked  []string
	absent int // how many times the next subtree is not there yet
	drives map[string]chan []meta.Change
}

func (f *feeds) Follow(_ context.Context, drive, path string, recursive bool) (func(context.Context) ([]meta.Change, error), error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.absent > 0 {
		f.absent--
		return nil, errs.E("feed", errs.NotExist, path, nil)
	}
	f.asked = append(f.asked, fmt.Sprint(drive, path, recursive))
	changes := f.drives[drive]
	return func(ctx context.Context) ([]meta.Change, error) {
		select {
		case list, ok := <-changes:
			if !ok {
				return nil, errs.E("feed", errs.Range, "too late", nil)
			}
			return list, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}, nil
}

// mounting are drives that can be mounted and unmounted.
type mounting struct {
	*host
	mu   sync.Mutex // guards list
	list []node.DriveMount
}

func (m *mounting) Mounts(context.Context, string) ([]node.DriveMount, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.list), nil
}

func (m *mounting) Mount(_ context.Context, _ string, d node.DriveMount) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.list = append(m.list, d)
	return nil
}

func (m *mounting) Unmount(_ context.Context, _, at string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.list = slices.DeleteFunc(m.list, func(d node.DriveMount) bool { return d.MountPath == at })
	return nil
}

// watching is a watch through the agent.
type watching struct {
	t     *testing.T
	url   string // of the sandbox
	feeds *feeds
	guest *io.PipeWriter // what the server in the sandbox says
	lines *bufio.Reader
	asked string // query that the server in the sandbox got
}

// newWatching watches an absolute path in a sandbox with three drives: a at /m, b
// at /m/in/b, c at /other.
func newWatching(t *testing.T, watched, query string) *watching {
	t.Helper()
	w := &watching{t: t, feeds: &feeds{absent: 1, drives: map[string]chan []meta.Change{}}}
	h := &host{}
	drives := &mounting{host: h, list: []node.DriveMount{
		{Drive: "a", DrivePath: "/p", MountPath: "/m"}, {Drive: "b", DrivePath: "/", MountPath: "/m/in/b"}, {Drive: "c", DrivePath: "/", MountPath: "/other"},
	}}
	for _, name := range []string{"a", "b", "c", "late"} {
		w.feeds.drives[name] = make(chan []meta.Change)
	}
	says, in := io.Pipe()
	w.guest = in
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/health" {
			_, _ = io.WriteString(rw, "{}")
			return
		}
		w.asked = r.URL.RawQuery
		rw.Header().Set(node.WatchedHeader, watched)
		if err := http.NewResponseController(rw).Flush(); err != nil {
			t.Error(err)
		}
		for lines := bufio.NewReader(says); ; {
			line, err := lines.ReadString('\n')
			if err != nil {
				return
			}
			_, _ = io.WriteString(rw, line) // an error: the watch has ended
			_ = http.NewResponseController(rw).Flush()
		}
	}))
	t.Cleanup(server.Close)
	t.Cleanup(func() { in.Close() })
	h.guest = server.Listener.Addr().String()
	a := agent.New(h, drives, h)
	a.Follow(w.feeds)
	front := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) { a.ServeSandbox("s", rw, r) }))
	t.Cleanup(front.Close)
	w.url = front.URL
	answer, err := front.Client().Get(front.URL + "//watch/filesystem/x" + query)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { answer.Body.Close() })
	if answer.StatusCode != http.StatusOK || answer.Header.Get(node.WatchedHeader) != "" {
		t.Fatalf("%+v", answer)
	}
	w.lines = bufio.NewReader(answer.Body)
	return w
}

func (w *watching) tell(drive string, op meta.ChangeOp, paths ...string) {
	var list []meta.Change
	for _, p := range paths {
		list = append(list, meta.Change{Op: op, Path: p})
	}
	w.feeds.drives[drive] <- list
}

func (w *watching) want(lines ...string) {
	w.t.Helper()
	for _, want := range lines {
		if got, err := w.lines.ReadString('\n'); got != want+"\n" || err != nil {
			w.t.Fatalf("%q, %v; want %s", got, err, want)
		}
	}
}

func (w *watching) wantEnd() {
	w.t.Helper()
	if got, err := w.lines.ReadString('\n'); err != io.EOF {
		w.t.Fatalf("%q, %v; want the end", got, err)
	}
}

func event(op, dir, name string) string {
	return fmt.Sprintf(`{"op":"%s","name":"%s","path":"%s","error":null}`, op, name, dir)
}

// A watch above drives tells of all of them, and of the sandbox's own files.
func TestWatchAboveDrives(t *testing.T) {
	w := newWatching(t, "/m/**", "?ignore=node_modules,/m/skip")
	if want := "&elsewhere=%2Fm&elsewhere=%2Fm%2Fin%2Fb&elsewhere=%2Fother"; !strings.HasSuffix(w.asked, want) {
		t.Errorf("the sandbox was asked %s", w.asked)
	}
	slices.Sort(w.feeds.asked)
	if got := fmt.Sprint(w.feeds.asked); got != "[a/ptrue b/true]" {
		t.Errorf("followed are %s", got)
	}
	fmt.Fprintln(w.guest, "[keepalive]")
	w.want("[keepalive]")
	w.tell("a", meta.Created, "node_modules/x", "skip/x", "in/b/hidden", "in/bare", "y")
	w.want(event("CREATE", "/m/in", "bare"), event("CREATE", "/m", "y"))
	w.tell("b", meta.Written, "z")
	w.want(event("WRITE", "/m/in/b", "z"))
	fmt.Fprintln(w.guest, event("CREATE", "/", "own"))
	w.want(event("CREATE", "/", "own"))
	close(w.feeds.drives["b"]) // changes were lost
	w.wantEnd()
}

// A watch of a directory on a drive ends with it.
func TestWatchOnDrive(t *testing.T) {
	w := newWatching(t, "/m/sub%20dir", "")
	if got := fmt.Sprint(w.feeds.asked); got != "[a/p/sub dirfalse]" {
		t.Errorf("followed are %s", got)
	}
	w.tell("a", meta.Renamed, "f")
	w.tell("a", meta.Removed, "")
	w.want(event("RENAME", "/m/sub dir", "f"), event("REMOVE", "/m", "sub dir"))
	w.wantEnd()
}

// drive sends a request about drives.
func (w *watching) drive(method, path, body string) {
	w.t.Helper()
	r, err := http.NewRequest(method, w.url+"/drives/mount"+path, strings.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		w.t.Fatal(err)
	}
	answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		w.t.Fatal(answer.Status)
	}
}

// A watch goes on with what is mounted after it began, and without what is not any
// more.
func TestWatchGoesOn(t *testing.T) {
	for watched, others := range map[string]int{"/**": 3, "/new": 0, "/new/dir/**": 0} {
		w := newWatching(t, watched, "")
		w.drive("POST", "", `{"driveName":"late","mountPath":"/new","uidMap":"0","gidMap":"0"}`)
		w.tell("late", meta.Created, "f")
		dir := strings.TrimSuffix(strings.TrimPrefix(watched, "/**"), "/**")
		if dir == "" {
			dir = "/new"
		}
		w.want(event("CREATE", dir, "f"))
		w.drive("DELETE", "/new", "")
		fmt.Fprintln(w.guest, "x")
		w.want("x")
		if len(w.feeds.asked) != others+1 {
			t.Errorf("%s: followed are %v", watched, w.feeds.asked)
		}
	}
}

// What was on a drive when the watch began is gone with the drive.
func TestWatchEndsWithDrive(t *testing.T) {
	w := newWatching(t, "/other/x", "")
	w.drive("DELETE", "/m", "")
	fmt.Fprintln(w.guest, "x")
	w.want("x")
	w.drive("DELETE", "/other", "")
	w.wantEnd()
}

// A watch that meets no drive, or not below its own directory, is the sandbox's.
func TestWatchBesideDrives(t *testing.T) {
	for _, watched := range []string{"/", "/mm/**", "/m2"} {
		w := newWatching(t, watched, "")
		if len(w.feeds.asked) != 0 {
			t.Errorf("%s: followed are %v", watched, w.feeds.asked)
		}
		fmt.Fprintln(w.guest, "x")
		w.want("x")
		w.guest.Close()
		w.wantEnd()
	}
}

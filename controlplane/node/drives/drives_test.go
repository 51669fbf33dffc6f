package drives_test

import (
	"context"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/drives"
	"agentdrive/fuseclient/mounter"
	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// daemon is a mount daemon that mounts nothing and can die.
type daemon struct {
	mu     sync.Mutex // guards the fields below
	died   chan struct{}
	told   bool // it was told to stop
	starts int
	mounts map[string]mounter.Request // by sandbox and path
	order  []string                   // paths, as they were mounted
	fails  error                      // of the next mounts
	waits  map[string]chan struct{}   // by sandbox: its mounts wait until it is closed

	beforeEnsure func(mounter.Request)
}

func (d *daemon) Start(context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.died == nil {
		d.died, d.mounts = make(chan struct{}), map[string]mounter.Request{}
		d.starts++
	}
	return nil
}

func (d *daemon) Runs(context.Context) (bool, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.died != nil, nil
}

func (d *daemon) Mount(ctx context.Context, r mounter.Request) error {
	if err := d.Start(ctx); err != nil {
		return err
	}
	d.mu.Lock()
	wait := d.waits[r.Sandbox]
	d.mu.Unlock()
	if wait != nil {
		<-wait
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.fails != nil {
		return d.fails
	}
	d.mounts[r.Sandbox+r.At] = r
	d.order = append(d.order, r.At)
	return nil
}

func (d *daemon) Unmount(_ context.Context, sandbox string, _ int, at string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, ok := d.mounts[sandbox+at]; !ok {
		return errs.E("unmount", errs.NotExist, at, nil)
	}
	delete(d.mounts, sandbox+at)
	return nil
}

func (d *daemon) Release(_ context.Context, sandbox string, _ int) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.mounts, func(k string, _ mounter.Request) bool { return strings.HasPrefix(k, sandbox) })
	return nil
}

func (d *daemon) Block(_ context.Context, sandbox string, _ int, at string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, ok := d.mounts[sandbox+at]; !ok {
		if d.mounts == nil {
			d.mounts = map[string]mounter.Request{}
		}
		d.mounts[sandbox+at] = mounter.Request{} // of no drive
	}
	return nil
}

func (d *daemon) Watch(ctx context.Context) (bool, error) {
	d.mu.Lock()
	died := d.died
	d.mu.Unlock()
	if died == nil {
		return false, nil
	}
	select {
	case <-died:
	case <-ctx.Done():
		return false, ctx.Err()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.told, nil
}

// end ends the daemon with its mounts.
func (d *daemon) end(told bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.told = told
	close(d.died)
	d.died, d.mounts = nil, nil
}

func (d *daemon) fail(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fails = err
}

func (d *daemon) all() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.mounts))
}

// host is everything around Drives.
type host struct {
	t      *testing.T
	dir    string
	daemon *daemon
	events chan string

	mu      sync.Mutex // guards running
	running map[string]int
}

func newHost(t *testing.T) *host {
	return &host{t: t, dir: filepath.Join(t.TempDir(), "drives"), daemon: &daemon{}, events: make(chan string, 100), running: map[string]int{"a": 11, "b": 12}}
}

func (h *host) List(context.Context) ([]node.State, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []node.State
	for id, pid := range h.running {
		all = append(all, node.State{ID: id, Phase: node.Running, PID: pid})
	}
	return all, nil
}

// Grant gives everybody everything but: drive "secret" to nobody, drive "team"
// below /a and to be read, to sandbox a.
func (h *host) Grant(_ context.Context, s node.Spec, m node.DriveMount) (node.Grant, error) {
	switch {
	case m.Drive == "secret":
		return node.Grant{}, errs.E("grant", errs.Access, "no rule of drive secret matches", nil)
	case m.Drive == "team" && s.Name == "name-a" && s.Labels["x"] == "y":
		return node.Grant{Drive: m.Drive, Path: "/a", Mode: meta.ReadOnly, Token: "t"}, nil
	}
	return node.Grant{Drive: m.Drive, Path: "/"}, nil
}

func (h *host) drives() *drives.Drives {
	h.t.Helper()
	d, err := drives.New(drives.Config{
		Dir: h.dir, Mounter: h.daemon, Sandboxes: h, Granter: h, Log: slog.New(slog.DiscardHandler),
		Event: func(s node.Spec, text string) { h.events <- s.ID + ": " + text },
	})
	if err != nil {
		h.t.Fatal(err)
	}
	for id := range h.running {
		if err := d.Admit(node.Spec{ID: id, Name: "name-" + id, Labels: map[string]string{"x": "y"}}); err != nil {
			h.t.Fatal(err)
		}
	}
	return d
}

// run runs d until the end of the test, or until the function returned.
func (h *host) run(d *drives.Drives) func() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); d.Run(ctx) }()
	stop := func() { cancel(); <-done }
	h.t.Cleanup(stop)
	return stop
}

func (h *host) until(what string, cond func() bool) {
	h.t.Helper()
	for range 30_000 {
		if cond() {
			return
		}
		time.Sleep(time.Millisecond)
	}
	h.t.Fatalf("never happened: %s; mounted are %v", what, h.daemon.all())
}

func mount(drive, path, at string) node.DriveMount {
	return node.DriveMount{Drive: drive, DrivePath: path, MountPath: at}
}

func TestMount(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	for _, c := range []struct {
		sandbox string
		m       node.DriveMount
		kind    errs.Kind
		ok      bool
	}{
		{"a", mount("demo", "/", "/mnt/x"), 0, true},
		{"a", mount("demo", "/", "/mnt/x"), 0, true},
		{"a", mount("demo", "/sub", "/mnt/x"), errs.Exist, false},
		{"a", mount("other", "/", "/mnt/x"), errs.Exist, false},
		{"a", mount("secret", "/", "/mnt/s"), errs.Access, false},
		{"a", mount("team", "/", "/mnt/t"), errs.Access, false},
		{"a", mount("team", "/ab", "/mnt/t"), errs.Access, false},
		{"a", mount("team", "/a/b", "/mnt/t"), 0, true},
		{"b", mount("demo", "/", "/mnt/x"), 0, true},
		{"c", mount("demo", "/", "/mnt/x"), errs.NotExist, false},
	} {
		err := d.Mount(ctx, c.sandbox, c.m)
		if c.ok != (err == nil) || err != nil && !errs.Is(err, c.kind) {
			t.Errorf("%s %+v: %v", c.sandbox, c.m, err)
		}
	}
	if got := h.daemon.all(); !slices.Equal(got, []string{"a/mnt/t", "a/mnt/x", "b/mnt/x"}) {
		t.Errorf("mounted: %v", got)
	}
	if r := h.daemon.mounts["a/mnt/t"]; r.Mode != meta.ReadOnly || r.Token != "t" || r.PID != 11 {
		t.Errorf("asked for %+v", r)
	}
	if err := d.Unmount(ctx, "a", "/mnt/x"); err != nil {
		t.Error(err)
	}
	if err := d.Unmount(ctx, "a", "/mnt/x"); !errs.Is(err, errs.NotExist) {
		t.Errorf("again: %v", err)
	}
	all, err := h.drives().Mounts(ctx, "a") // read from disk
	if err != nil || len(all) != 1 || all[0].MountPath != "/mnt/t" || all[0].Mode != meta.ReadOnly {
		t.Errorf("%+v, %v", all, err)
	}
}

// A mount that failed is not made later.
func TestFailedMountIsForgotten(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	h.daemon.fail(errs.E("mount", errs.NotExist, "no such drive", nil))
	if err := d.Mount(ctx, "a", mount("none", "/", "/mnt/x")); !errs.Is(err, errs.NotExist) {
		t.Fatal(err)
	}
	if all, err := h.drives().Mounts(ctx, "a"); len(all) != 0 || err != nil {
		t.Errorf("%+v, %v", all, err)
	}
}

func TestRelease(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	if err := d.Mount(ctx, "a", mount("demo", "/", "/mnt/x")); err != nil {
		t.Fatal(err)
	}
	for range 3 { // while it runs, when it has ended, and when it is forgotten
		if err := d.Release(ctx, "a"); err != nil {
			t.Fatal(err)
		}
		h.mu.Lock()
		delete(h.running, "a")
		h.mu.Unlock()
	}
	if _, err := d.Mounts(ctx, "a"); !errs.Is(err, errs.NotExist) {
		t.Errorf("after the end: %v", err)
	}
	if left, err := os.ReadDir(h.dir); err != nil || len(left) != 1 || left[0].Name() != "b.json" {
		t.Errorf("left on disk: %v, %v", left, err)
	}
}

// A sandbox that is suspended, as by the end of its host in order, has its drives
// again when it is back.
func TestSuspend(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	if err := d.Mount(ctx, "a", mount("demo", "/", "/mnt/x")); err != nil {
		t.Fatal(err)
	}
	for range 2 { // while it runs, and when it has ended
		if err := d.Suspend(ctx, "a"); err != nil {
			t.Fatal(err)
		}
	}
	if all := h.daemon.all(); len(all) != 0 {
		t.Errorf("still mounted: %v", all)
	}
	d = h.drives() // another process
	if err := d.Restore(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	if all := h.daemon.all(); !slices.Equal(all, []string{"a/mnt/x"}) {
		t.Errorf("mounted again: %v", all)
	}
}

// The agent ends and comes back; the daemon dies; each time all is mounted.
func TestMountsOutlive(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	stop := h.run(d)
	for _, id := range []string{"a", "b"} {
		if err := d.Mount(ctx, id, mount("demo", "/", "/mnt/x")); err != nil {
			t.Fatal(err)
		}
	}
	both := func() bool { return slices.Equal(h.daemon.all(), []string{"a/mnt/x", "b/mnt/x"}) }
	stop()
	if !both() {
		t.Error("the end of the agent ended mounts")
	}
	h.daemon.end(false)
	d = h.drives()
	h.run(d)
	h.until("mounts are made again by a new agent", both)
	h.daemon.fail(errs.E("mount", errs.Unavailable, "servers are away", nil))
	h.daemon.end(false)
	h.until("the daemon is started again", func() bool { runs, _ := h.daemon.Runs(ctx); return runs })
	h.daemon.fail(nil)
	h.until("mounts are made again after a crash", both)
	for range 2 {
		if text := <-h.events; !strings.Contains(text, "had died; mounted again: /mnt/x") {
			t.Errorf("event %q", text)
		}
	}
	if len(h.events) != 0 {
		t.Errorf("more events: %q", <-h.events)
	}
}

// A drive that must wait for the servers holds up neither other sandboxes nor who looks.
func TestOneWaits(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	for _, id := range []string{"a", "b"} {
		if err := d.Mount(ctx, id, mount("demo", "/", "/mnt/x")); err != nil {
			t.Fatal(err)
		}
	}
	for _, slow := range []string{"a", "b"} {
		free, fast := make(chan struct{}), map[string]string{"a": "b", "b": "a"}[slow]
		h.daemon.mu.Lock()
		h.daemon.waits = map[string]chan struct{}{slow: free}
		h.daemon.mu.Unlock()
		h.daemon.end(false)
		stop := h.run(d)
		h.until(fast+" has its drive", func() bool { return slices.Equal(h.daemon.all(), []string{fast + "/mnt/x"}) })
		if all, err := d.Mounts(ctx, slow); err != nil || len(all) != 1 {
			t.Errorf("%+v, %v", all, err)
		}
		close(free)
		h.until("both have", func() bool { return len(h.daemon.all()) == 2 })
		stop()
	}
}

// After the end of a host its sandboxes are started again, under their old ids.
func TestRestore(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	if err := h.drives().Mount(ctx, "a", mount("demo", "/", "/mnt/x")); err != nil {
		t.Fatal(err)
	}
	h.daemon.end(false)
	d := h.drives()
	if err := d.Restore(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	if got := h.daemon.all(); !slices.Equal(got, []string{"a/mnt/x"}) {
		t.Errorf("mounted: %v", got)
	}
}

// What may not be mounted again is told, and listed no longer; its path answers
// with errors, after every start, until it may or until it is unmounted.
func TestRestoreDenied(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	if err := h.drives().Mount(ctx, "a", mount("demo", "/", "/mnt/x")); err != nil {
		t.Fatal(err)
	}
	blocked := func() bool {
		r, ok := h.daemon.mounts["a/mnt/x"]
		return ok && r.Drive == ""
	}
	h.daemon.fail(errs.E("mount", errs.Access, "revoked", nil))
	var d *drives.Drives
	for range 2 {
		h.daemon.end(false)
		d = h.drives()
		if err := d.Restore(ctx, "a"); err != nil {
			t.Fatal(err)
		}
		if text := <-h.events; !strings.Contains(text, "/mnt/x cannot be remounted") || !strings.Contains(text, "revoked") {
			t.Errorf("event %q", text)
		}
		if all, err := d.Mounts(ctx, "a"); len(all) != 0 || err != nil || !blocked() {
			t.Errorf("%+v, %v; blocked: %v", all, err, blocked())
		}
	}
	h.daemon.fail(nil)
	if err := d.Restore(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	if all, err := d.Mounts(ctx, "a"); len(all) != 1 || err != nil || blocked() {
		t.Errorf("allowed again: %+v, %v", all, err)
	}
	if err := d.Unmount(ctx, "a", "/mnt/x"); err != nil {
		t.Fatal(err)
	}
}

// Drives inside drives: outer ones are made first, and what would take others away, or
// hide them, is refused.
func TestInside(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	for _, at := range []string{"/work", "/work/a", "/work/a/b", "/work2"} {
		if err := d.Mount(ctx, "a", mount("demo", "/", at)); err != nil {
			t.Fatal(err)
		}
	}
	for _, at := range []string{"/work", "/work/a"} {
		if err := d.Unmount(ctx, "a", at); !errs.Is(err, errs.Busy) || !strings.Contains(err.Error(), at+"/") {
			t.Errorf("unmount %s: %v", at, err)
		}
	}
	h.daemon.end(false)
	h.daemon.order = nil
	d = h.drives()
	if err := d.Restore(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	if got := h.daemon.order; !slices.Equal(got, []string{"/work", "/work/a", "/work/a/b", "/work2"}) {
		t.Errorf("made again: %v", got)
	}
	if err := d.Unmount(ctx, "a", "/work/a/b"); err != nil {
		t.Fatal(err)
	}
	if err := d.Unmount(ctx, "a", "/work/a"); err != nil {
		t.Fatal(err)
	}
	if err := d.Mount(ctx, "a", mount("demo", "/", "/x/y")); err != nil {
		t.Fatal(err)
	}
	if err := d.Mount(ctx, "a", mount("demo", "/", "/x")); !errs.Is(err, errs.Busy) || !strings.Contains(err.Error(), "/x/y") {
		t.Errorf("over another: %v", err)
	}
}

// A drive whose outer one cannot be mounted again waits for it, and comes back with it.
func TestInsideDenied(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	for _, at := range []string{"/work", "/work/a"} {
		if err := d.Mount(ctx, "a", mount("demo", "/", at)); err != nil {
			t.Fatal(err)
		}
	}
	h.daemon.end(false)
	h.daemon.fail(errs.E("mount", errs.Access, "revoked", nil))
	if err := d.Restore(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	if got := h.daemon.all(); !slices.Equal(got, []string{"a/work"}) { // blocked
		t.Errorf("there are %v", got)
	}
	if all, err := d.Mounts(ctx, "a"); len(all) != 0 || err != nil {
		t.Errorf("%+v, %v", all, err)
	}
	h.daemon.fail(nil)
	if err := d.Mount(ctx, "a", mount("demo", "/", "/work")); err != nil {
		t.Fatal(err)
	}
	if all, err := d.Mounts(ctx, "a"); len(all) != 2 || err != nil {
		t.Errorf("%+v, %v", all, err)
	}
	h.daemon.end(false)
	h.daemon.fail(errs.E("mount", errs.Unavailable, "servers are away", nil))
	if err := d.Restore(ctx, "a"); !errs.Is(err, errs.Unavailable) {
		t.Errorf("servers are away: %v", err)
	}
}

// A sandbox that takes the place of another gets its drives.
func TestInherit(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	for _, m := range []node.DriveMount{mount("demo", "/", "/mnt/x"), mount("demo", "/", "/mnt/y")} {
		if err := d.Mount(ctx, "a", m); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.Mount(ctx, "b", mount("other", "/", "/mnt/y")); err != nil {
		t.Fatal(err)
	}
	if err := d.Suspend(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	h.mu.Lock()
	delete(h.running, "a")
	h.mu.Unlock()
	if paths, err := d.Expected(ctx, node.Spec{ID: "b", Replaces: "a"}); err != nil || len(paths) != 3 {
		t.Errorf("expected: %v, %v", paths, err)
	}
	for range 2 {
		if err := d.Inherit(ctx, "a", "b"); err != nil {
			t.Fatal(err)
		}
	}
	d = h.drives() // what is on disk counts
	if err := d.Restore(ctx, "b"); err != nil {
		t.Fatal(err)
	}
	if r := h.daemon.mounts; len(r) != 2 || r["b/mnt/x"].Drive != "demo" || r["b/mnt/y"].Drive != "other" {
		t.Errorf("mounted: %+v", r)
	}
	if _, err := d.Mounts(ctx, "a"); !errs.Is(err, errs.NotExist) {
		t.Errorf("the old one is remembered: %v", err)
	}
}

// A daemon that was told to stop stays away until it is needed.
func TestToldToStop(t *testing.T) {
	h, ctx := newHost(t), context.Background()
	d := h.drives()
	h.run(d)
	if err := d.Mount(ctx, "a", mount("demo", "/", "/mnt/x")); err != nil {
		t.Fatal(err)
	}
	h.daemon.end(true)
	if err := d.Mount(ctx, "b", mount("demo", "/", "/mnt/x")); err != nil {
		t.Fatal(err)
	}
	h.until("the other mount is made again, too", func() bool { return len(h.daemon.all()) == 2 })
	if h.daemon.starts != 2 {
		t.Errorf("started %d times", h.daemon.starts)
	}
}

// Before there were three modes, a file said ReadOnly.
func TestOldFile(t *testing.T) {
	dir := t.TempDir()
	old := `{"version":1,"sandbox":{"id":"a"},"mounts":[{"Drive":"d","DrivePath":"/","MountPath":"/r",` +
		`"ReadOnly":true},{"Drive":"d","DrivePath":"/","MountPath":"/w","ReadOnly":false}]}`
	if err := os.WriteFile(filepath.Join(dir, "a.json"), []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	d, err := drives.New(drives.Config{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	all, err := d.Mounts(context.Background(), "a")
	if err != nil || len(all) != 2 || all[0].Mode != meta.ReadOnly || all[1].Mode != meta.ReadWrite {
		t.Errorf("%+v, %v", all, err)
	}
}

func TestDamagedFile(t *testing.T) {
	for text, kind := range map[string]errs.Kind{
		"{": errs.Corrupt, `{"version":1,"sandbox":{"id":"other"}}`: errs.Corrupt, `{"version":9,"sandbox":{"id":"a"}}`: errs.Version,
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "a.json"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := drives.New(drives.Config{Dir: dir}); !errs.Is(err, kind) || errs.HintOf(err) == "" {
			t.Errorf("%s: %v", text, err)
		}
	}
}

package mounter_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"agentdrive/chunkserver/chunktest"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/capability"
	"agentdrive/metaserver/meta"
)

func within(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	t.Cleanup(cancel)
	return ctx
}

func (c *cluster) request(box *nstest.Sandbox, id, drive, path, at string) mounter.Request {
	c.t.Helper()
	return mounter.Request{
		PID: box.PID(), Token: c.token(drive, meta.TokenID{}),
		Mount: mounter.Mount{Sandbox: id, At: at, Drive: drive, Path: path},
	}
}

func mustMount(t testing.TB, d *mounter.Client, r mounter.Request) {
	t.Helper()
	if err := d.Mount(within(t), r); err != nil {
		t.Fatal(err)
	}
}

// Two sandboxes each see their subtree of one drive. The writes of one are
// still there for the other after the first is deleted.
func TestTwoSandboxes(t *testing.T) {
	need.Time(t)
	for _, way := range []string{"idmap", "inside"} {
		t.Run(way, func(t *testing.T) {
			a, b := nstest.Start(t), nstest.Start(t)
			c := newCluster(t)
			d := c.daemon(way)
			mustMount(t, d, c.request(a, "a", "demo", "/", "/mnt/all"))
			mustMount(t, d, c.request(b, "b", "demo", "/team/b", "/mnt/mine"))
			b.Must("echo from b >/mnt/mine/f; stat -c %u /mnt/mine/f")
			if got := a.Must("cat /mnt/all/team/b/f; echo from a >/mnt/all/team/b/g"); got != "from b" {
				t.Errorf("a reads %q", got)
			}
			if got := b.Must("cat /mnt/mine/g; ls -a /mnt/mine/.."); !strings.HasPrefix(got, "from a") || strings.Contains(got, "team") {
				t.Errorf("b sees %q", got)
			}
			samples, err := d.Metrics(within(t))
			if err != nil {
				t.Fatal(err)
			}
			counted := map[string]float64{}
			for _, s := range samples {
				counted[s.Name] += s.Value + float64(s.Count())
			}
			for _, name := range []string{"fuse_requests_total", "client_waits_total", "client_leases", "client_recalls_total", "client_hand_over_seconds"} {
				if counted["agentdrive_"+name] == 0 {
					t.Errorf("%s is 0", name)
				}
			}
			b.Must("exec 8>/mnt/mine/open; echo last words >&8")
			b.End()
			if err := d.Release(within(t), "b", b.PID()); err != nil {
				t.Fatal(err)
			}
			if got := a.Must("cat /mnt/all/team/b/open"); got != "last words" {
				t.Errorf("after the end of b: %q", got)
			}
			list, err := d.List(within(t))
			if err != nil || len(list) != 1 || list[0].Sandbox != "a" || list[0].State != mounter.Mounted {
				t.Errorf("%+v, %v", list, err)
			}
		})
	}
}

// A reader may mount a subtree that does not exist yet, unless its token is
// read-only.
func TestReadingMakesItsSubtree(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	r := c.request(box, "a", "demo", "/results/today", "/mnt/read")
	r.Mode, r.Token = meta.ReadOnly, c.tokenFor("demo", meta.TokenID{}, meta.ReadOnly)
	if err := d.Mount(within(t), r); !errs.Is(err, errs.NotExist) {
		t.Errorf("a permission to read makes directories: %v", err)
	}
	r.Token = c.token("demo", meta.TokenID{})
	mustMount(t, d, r)
	mustMount(t, d, c.request(box, "a", "demo", "/results", "/mnt/write"))
	if got := box.Must("echo news >/mnt/write/today/f; cat /mnt/read/f; mkdir /mnt/read/d 2>/dev/null || echo refused"); got != "news\nrefused" {
		t.Errorf("the reader sees %q", got)
	}
}

// Root of a sandbox can remount a file system that was created in its user namespace.
func TestReadOnlyOutlastsARemount(t *testing.T) {
	box, c := nstest.Start(t), newCluster(t)
	d := c.daemon("inside")
	mustMount(t, d, c.request(box, "a", "demo", "/", "/mnt/write"))
	r := c.request(box, "a", "demo", "/", "/mnt/read")
	r.Mode = meta.ReadOnly
	mustMount(t, d, r)
	box.Must("echo old >/mnt/write/f; mount -i -o remount,rw /mnt/read")
	for _, change := range []string{"touch new", "echo more >>f", "true >f", "chmod 0 f", "mv f g", "rm -f f"} {
		if out, code := box.Run("(cd /mnt/read && " + change + ")"); code == 0 {
			t.Errorf("%s succeeded: %s", change, out)
		}
	}
	if got := box.Must("ls /mnt/write; cat /mnt/write/f"); got != "f\nold" {
		t.Errorf("the drive has %q", got)
	}
}

// A path that is not a directory is not mounted, and the attempt leaves nothing
// behind.
func TestOnlyDirectories(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(box, "a", "demo", "/", "/mnt/all"))
	box.Must("mkdir /mnt/all/dir; touch /mnt/all/file; ln -s dir /mnt/all/link; sync")
	for _, path := range []string{"/file", "/link"} {
		if err := d.Mount(within(t), c.request(box, "a", "demo", path, "/mnt/part")); !errs.Is(err, errs.NotDir) {
			t.Errorf("%s: %v", path, err)
		}
	}
	if got := box.Must("ls /mnt"); got != "all" {
		t.Errorf("in /mnt: %q", got)
	}
}

// A program cannot keep its sandbox alive by hiding a mount.
func TestHiddenMountIsReleased(t *testing.T) {
	box, other := nstest.Start(t), nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(other, "b", "demo", "/", "/mnt/all"))
	for _, at := range []string{"/mnt/a/x", "/mnt/b/x", "/mnt/c/x", "/mnt/d/x"} {
		mustMount(t, d, c.request(box, "a", "demo", "/", at))
	}
	box.Must("cd /mnt; mv a a1; mv b b1; mv c c1; touch a; ln -s b b; exec 8>c1/x/open; echo last words >&8")
	if err := d.Release(within(t), "a", box.PID()); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("ls /mnt/d/x"); got != "" {
		t.Errorf("one that is not hidden stays: %q", got)
	}
	box.Must("echo later >/mnt/a1/x/later")
	box.End()
	if err := d.Release(within(t), "a", box.PID()); err != nil {
		t.Fatal(err)
	}
	if got := other.Must("cat /mnt/all/open /mnt/all/later"); got != "last words\nlater" {
		t.Errorf("after the end: %q", got)
	}
}

func TestMountAgain(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	box.Must("mkdir /mnt/tmp && mount -t tmpfs tmpfs /mnt/tmp && ln -s /mnt/data /mnt/link")
	mustMount(t, d, c.request(box, "s", "demo", "/x", "/mnt/data"))
	mustMount(t, d, c.request(box, "s", "demo", "/x", "/mnt/data"))
	for _, x := range []struct {
		drive, path, at string
		kind            errs.Kind
	}{
		{"other", "/x", "/mnt/data", errs.Exist},
		{"demo", "/y", "/mnt/data", errs.Exist},
		{"demo", "/x", "/mnt/link", errs.Exist},
		{"demo", "/x", "/mnt/tmp", errs.Exist},
		{"none", "/", "/mnt/none", errs.NotExist},
	} {
		if err := d.Mount(within(t), c.request(box, "s", x.drive, x.path, x.at)); !errs.Is(err, x.kind) {
			t.Errorf("%+v: %v", x, err)
		}
	}
	if got := box.Must("ls -A /mnt /mnt/data"); strings.Contains(got, "none") {
		t.Errorf("failed mounts left directories: %q", got)
	}
	ro := c.request(box, "s", "demo", "/x", "/mnt/ro")
	ro.Mode = meta.ReadOnly
	mustMount(t, d, ro)
	if out, code := box.Run("touch /mnt/data/f && ls /mnt/ro && touch /mnt/ro/g"); code == 0 ||
		!strings.HasPrefix(out, "f\n") || !strings.Contains(out, "Read-only") {
		t.Errorf("read-only: %d, %q", code, out)
	}
	added := c.request(box, "s", "demo", "/x", "/mnt/added")
	added.Mode = meta.AppendOnly
	mustMount(t, d, added)
	if out, code := box.Run("echo one > /mnt/added/log && echo two >> /mnt/added/log && cat /mnt/data/log && rm /mnt/added/log"); code == 0 ||
		!strings.HasPrefix(out, "one\ntwo\n") || !strings.Contains(out, "not permitted") {
		t.Errorf("append-only: %d, %q", code, out)
	}
}

// mountsAfterReplacing is the number of mounts at a path whose mount was replaced. Before
// Linux 6.5, the new mount covers the old one.
func mountsAfterReplacing(t *testing.T) string {
	if need.HasLinux(t, 6, 5) {
		return "1"
	}
	return "2"
}

// A mount whose token is revoked fails every call until it is mounted with a
// new one, and the folder underneath is never exposed. A mount without a token
// is refused.
func TestPermissionEnds(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	r := c.request(box, "s", "demo", "/", "/mnt/data")
	first := meta.TokenID{7}
	r.Token = ""
	if err := d.Mount(within(t), r); !errs.Is(err, errs.Access) {
		t.Errorf("without a token: %v", err)
	}
	r.Token = c.token("demo", first)
	mustMount(t, d, r)
	box.Must("echo kept >/mnt/data/f && sync /mnt/data/f")
	c.revoke("demo", first)
	box.Must("until ! ls /mnt/data 2>/dev/null; do sleep 0.01; done")
	r.Token = c.token("demo", meta.TokenID{8})
	mustMount(t, d, r)
	if got := box.Must("cat /mnt/data/f; grep -c ' /mnt/data ' /proc/self/mounts"); got != "kept\n"+mountsAfterReplacing(t) {
		t.Errorf("mounted again: %q", got)
	}
	// Repeating the mount installs a fresh token.
	r.Token = c.token("demo", meta.TokenID{9})
	mustMount(t, d, r)
	box.Must("touch /mnt/data/g && sync /mnt/data/g") // follows the token on the session's stream
	c.revoke("demo", meta.TokenID{9})
	box.Must("until ! ls /mnt/data 2>/dev/null; do sleep 0.01; done")
}

// A blocked path fails every call until a drive is mounted there or the path is
// unmounted.
func TestBlock(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	for range 2 {
		if err := d.Block(within(t), "s", box.PID(), "/mnt/data"); err != nil {
			t.Fatal(err)
		}
	}
	for _, try := range []string{"ls /mnt/data", "touch /mnt/data/f", "mkdir -p /mnt/data/d", "rmdir /mnt/data"} {
		if out, code := box.Run(try); code == 0 {
			t.Errorf("%s: %s", try, out)
		}
	}
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	if err := d.Block(within(t), "s", box.PID(), "/mnt/data"); err != nil {
		t.Error(err)
	}
	if got := box.Must("touch /mnt/data/f; ls /mnt/data; grep -c ' /mnt/data ' /proc/self/mounts"); got != "f\n"+mountsAfterReplacing(t) {
		t.Errorf("mounted: %q", got)
	}
	if err := d.Block(within(t), "s", box.PID(), "/mnt/other"); err != nil {
		t.Fatal(err)
	}
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/other"); err != nil {
		t.Fatal(err)
	}
	box.Must("touch /mnt/other/f")
}

// Unmounting a drive while a process writes to it loses no write.
func TestUnmountWhileBusy(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	box.Must("cd /mnt/data; exec 8>f; echo one >&8")
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/data"); err != nil {
		t.Fatal(err)
	}
	box.Must("echo two >&8; ls -A /mnt/data | wc -l | grep -qx 0")
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/data"); !errs.Is(err, errs.NotExist) {
		t.Errorf("again: %v", err)
	}
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	if got := box.Must("exec 8>&-; cat /mnt/data/f"); got != "one\ntwo" {
		t.Errorf("got %q", got)
	}
}

// kill kills the daemon.
func kill(t *testing.T, d *mounter.Client) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(d.Dir, "lock"))
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
}

// A killed daemon's mounts fail every call, and can be replaced in place.
func TestDaemonDies(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	r := c.request(box, "s", "demo", "/", "/mnt/data")
	mustMount(t, d, r)
	box.Must("echo kept >/mnt/data/f && sync /mnt/data/f")
	ctx := within(t)
	watched := make(chan error, 1)
	go func() {
		stopped, err := d.Watch(ctx)
		if stopped {
			err = errors.New("it was not told to stop")
		}
		watched <- err
	}()
	kill(t, d)
	if err := <-watched; err != nil {
		t.Errorf("watch: %v", err)
	}
	if out, code := box.Run("echo lost >/mnt/data/g"); code == 0 {
		t.Errorf("a write went beneath: %s", out)
	}
	mustMount(t, d, r)
	if got := box.Must("cat /mnt/data/f; ls /mnt/data"); got != "kept\nf" {
		t.Errorf("made again: %q", got)
	}
	if got := box.Must("grep -c ' /mnt/data ' /proc/self/mounts"); got != mountsAfterReplacing(t) {
		t.Errorf("%s mounts", got)
	}
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/data"); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("ls /mnt/data"); got != "" {
		t.Errorf("unmounted: %q", got)
	}
}

func TestLogNamesAMountAfterATakeover(t *testing.T) {
	need.Linux(t, 6, 9)
	box := nstest.Start(t)
	c := newCluster(t)
	d, r, info := c.daemon("kept"), c.request(box, "id7", "demo", "/", "/mnt/data"), c.drives["demo"]
	var err error
	claims := capability.Claims{Drive: info.ID, Group: info.Group, Mode: meta.ReadWrite, Labels: map[string]string{meta.LabelWorkload: "sandbox/red"}}
	if r.Token, err = capability.Sign(chunktest.Key, claims); err != nil {
		t.Fatal(err)
	}
	mustMount(t, d, r)
	if err := os.Truncate(d.Daemon.Log, 0); err != nil {
		t.Fatal(err)
	}
	kill(t, d)
	box.Must("echo after >/mnt/data/f && sync /mnt/data/f")
	if err := d.Stop(within(t), true); err != nil {
		t.Fatal(err)
	}
	log, err := os.ReadFile(d.Daemon.Log)
	if text := string(log); err != nil || !strings.Contains(text, "mount=sandbox/red:/mnt/data") || strings.Contains(text, "mount=id7") {
		t.Errorf("the next daemon has logged (%v):\n%s", err, text)
	}
}

func TestTakeOverOnAFrozenDisk(t *testing.T) {
	need.Linux(t, 6, 9)
	need.Loop(t)
	need.Programs(t, "mkfs.ext4", "fsfreeze")
	box := nstest.Start(t)
	c := newCluster(t)
	run := func(script string) {
		if out, err := exec.Command("sh", "-ec", script, filepath.Join(c.dir, "mounter-kept")).CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %s", script, err, out)
		}
	}
	run(`mkdir "$0"; mkfs.ext4 -q "$0.image" 16M; mount -o loop "$0.image" "$0"`)
	if t.Failed() {
		return
	}
	t.Cleanup(func() { run(`umount --lazy "$0"`) })
	d := c.daemon("kept")
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	box.Must("echo before >/mnt/data/f && sync /mnt/data/f")
	run(`fsfreeze --freeze "$0"`)
	thaw := sync.OnceFunc(func() { run(`fsfreeze --unfreeze "$0"`) })
	defer thaw()
	failure := time.AfterFunc(time.Minute, thaw)
	kill(t, d)
	got := box.Must("echo after >>/mnt/data/f && sync /mnt/data/f && cat /mnt/data/f")
	if !failure.Stop() || got != "before\nafter" {
		t.Errorf("the next daemon has waited for the disk, or the file has changed: %q", got)
	}
	thaw()
	for ctx := within(t); d.Mount(ctx, c.request(box, "s", "demo", "/", "/mnt/data")) != nil; time.Sleep(50 * time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatal("the next daemon does not answer after the thaw")
		}
	}
}

// While the servers are unreachable, neither an unmount nor stopping the daemon
// loses buffered writes.
func TestServersAway(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	box.Must("echo one >/mnt/data/f; exec 8>>/mnt/data/f")
	c.stop()
	box.Must("(echo two >&8) & :")
	short, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	// Whether there is something to flush by then is a matter of timing.
	err := d.Unmount(short, "s", box.PID(), "/mnt/data")
	if err != nil && !errs.Is(err, errs.Timeout) {
		t.Errorf("unmount: %v", err)
	}
	c.startMeta()
	box.Must("wait; exec 8>&-")
	if err == nil {
		mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	} else if out, code := box.Run("ls /mnt/data"); code != 0 || out != "f" {
		t.Errorf("a mount that could not be flushed is gone: %s", out)
	}
	if err := d.Stop(within(t), false); err != nil {
		t.Fatal(err)
	}
	if out, code := box.Run("ls /mnt/data"); code == 0 {
		t.Errorf("after the end of the daemon: %s", out)
	}
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/data"))
	if got := box.Must("cat /mnt/data/f"); got != "one\ntwo" {
		t.Errorf("got %q", got)
	}
}

package mounter_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// Drives can be nested to any depth, even a drive inside itself. Each receives
// the writes below its path, and the outer one cannot be unmounted before the
// inner.
func TestInside(t *testing.T) {
	need.Linux(t, 6, 12)
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	paths := []string{"/mnt/work", "/mnt/work/a/data", "/mnt/work/a/data/deep"}
	mustMount(t, d, c.request(box, "s", "demo", "/", paths[0]))
	mustMount(t, d, c.request(box, "s", "other", "/", paths[1]))
	mustMount(t, d, c.request(box, "s", "demo", "/part", paths[2]))
	mustMount(t, d, c.request(box, "s", "demo", "/part", paths[2])) // again
	box.Must("echo 1 >/mnt/work/f; echo 2 >/mnt/work/a/data/f; echo 3 >/mnt/work/a/data/deep/f")
	if got := box.Must("cat /mnt/work/f /mnt/work/a/data/f /mnt/work/part/f; stat -c %u:%g /mnt/work/a"); got != "1\n2\n3\n0:0" {
		t.Errorf("got %q", got)
	}
	if err := d.Mount(within(t), c.request(box, "s", "demo", "/", paths[1])); !errs.Is(err, errs.Exist) {
		t.Errorf("another drive at the same place: %v", err)
	}
	for _, at := range paths[:2] {
		if err := d.Unmount(within(t), "s", box.PID(), at); !errs.Is(err, errs.Busy) {
			t.Errorf("%s, with a drive inside: %v", at, err)
		}
	}
	if err := d.Unmount(within(t), "s", box.PID(), paths[2]); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("ls /mnt/work/a/data"); got != "deep\nf" {
		t.Errorf("below the innermost: %q", got)
	}
	mustMount(t, d, c.request(box, "s", "demo", "/part", paths[2]))
	if err := d.Release(within(t), "s", box.PID()); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("ls /mnt/work; grep -c ' /mnt/work' /proc/self/mounts || :"); got != "0" {
		t.Errorf("after the release: %q", got)
	}
}

// Another sandbox's changes to the directories on the path do not detach a
// nested drive, and no write to it reaches the outer drive.
func TestInsideStays(t *testing.T) {
	need.Linux(t, 6, 12)
	need.Time(t)
	box, other := nstest.Start(t), nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(other, "o", "demo", "/", "/mnt/work"))
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/work"))
	mustMount(t, d, c.request(box, "s", "other", "/", "/mnt/work/a/data"))
	for _, change := range []string{
		"mkdir -p a/data", "touch a/beside a/data/beneath", "ls -lR . >/dev/null", "rm -r a/data", "mkdir -p a/data", "mv a b", "mkdir a",
		"for i in $(seq 300); do touch a/$i; done", "rm -r a b", "touch a",
	} {
		box.Must("ls -lR /mnt/work; cat /mnt/work/none; touch /mnt/work/mine; : ")
		other.Must("cd /mnt/work && " + change)
		if got := box.Must("ls -l /mnt/work >/dev/null; echo >>/mnt/work/a/data/f; ls /mnt/work/a/data"); got != "f" {
			t.Fatalf("after %q: %q", change, got)
		}
	}
	if got := other.Must("ls /mnt/work"); got != "a\nmine" {
		t.Errorf("in the outer drive: %q", got)
	}
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/work/a/data"); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("test -f /mnt/work/a && echo file"); got != "file" {
		t.Errorf("after the end: %q", got)
	}
}

// A nested sandbox's own mounts inside a drive survive the changes of other sandboxes.
// As in bubblewrap, they may be the only thing that hides or protects a directory.
func TestOwnMountsStay(t *testing.T) {
	need.Linux(t, 6, 12)
	need.Time(t)
	box, other := nstest.Start(t), nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(other, "o", "demo", "/", "/mnt/work"))
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/work"))
	box.Must("mkdir -p /mnt/work/a/data; touch /mnt/work/a/secret")
	box.Must("mount -t tmpfs tmpfs /mnt/work/a/data; touch /mnt/work/a/data/f; echo mask >/mnt/mask; mount --bind /mnt/mask /mnt/work/a/secret")
	for _, change := range []string{
		"touch a/beside a/data/beneath", "echo new >a/next; mv a/next a/secret", "rm -r a/data", "mkdir a/data", "mv a b; mkdir a",
		"for i in $(seq 300); do touch a/$i; done", "rm -r a b",
	} {
		box.Must("ls -lR /mnt/work; touch /mnt/work/mine; : ")
		other.Must("cd /mnt/work && " + change)
		if got, _ := box.Run("ls -l /mnt/work >/dev/null; ls /mnt/work/a/data; cat /mnt/work/a/secret"); got != "f\nmask" {
			t.Fatalf("after %q: %q", change, got)
		}
	}
	// A bind mount without its submounts shows the covered file, as the rest of a sandbox sees it beside bubblewrap.
	if got, _ := box.Run("mkdir /mnt/view; mount --bind /mnt/work /mnt/view; echo lost >>/mnt/view/a/secret"); !strings.Contains(got, "Stale file handle") {
		t.Errorf("a write to the file that was replaced: %q", got)
	}
	box.Must("umount /mnt/work/a/data /mnt/work/a/secret")
	box.Must("timeout 60 sh -c 'while [ -e /mnt/work/a ]; do sleep 0.05; done'")
}

// A missing mount point in a read-only drive gives an error that says so.
func TestInsideReadOnly(t *testing.T) {
	need.Linux(t, 6, 12)
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/all"))
	box.Must("mkdir /mnt/all/there; sync /mnt/all/there")
	r := c.request(box, "s", "demo", "/", "/mnt/read")
	r.Mode = meta.ReadOnly
	mustMount(t, d, r)
	err := d.Mount(within(t), c.request(box, "s", "other", "/", "/mnt/read/missing"))
	if !errs.Is(err, errs.ReadOnly) || errs.HintOf(err) == "" {
		t.Errorf("%v (%s)", err, errs.HintOf(err))
	}
	mustMount(t, d, c.request(box, "s", "other", "/", "/mnt/read/there"))
	box.Must("touch /mnt/read/there/f; ! touch /mnt/read/f 2>/dev/null")
}

// A file system that is created inside the sandbox's user namespace admits no
// process of the host. Nesting a drive in it is refused with a hint.
func TestInsideOldKernel(t *testing.T) {
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("inside")
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/work"))
	if err := d.Mount(within(t), c.request(box, "s", "other", "/", "/mnt/work/data")); !errs.Is(err, errs.Invalid) || errs.HintOf(err) == "" {
		t.Errorf("%v (%s)", err, errs.HintOf(err))
	}
	mustMount(t, d, c.request(box, "s", "demo", "/", "/mnt/work")) // the existing mount is detected
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/work"); err != nil {
		t.Error(err)
	}
}

// A dead daemon's nested mounts fail every call, and are mounted again from the
// outermost. An inner path whose drive cannot be mounted keeps failing too.
func TestInsideAfterDeath(t *testing.T) {
	need.Linux(t, 6, 12)
	need.Time(t)
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	outer := c.request(box, "s", "demo", "/", "/mnt/work")
	inner := c.request(box, "s", "other", "/", "/mnt/work/data")
	mustMount(t, d, outer)
	mustMount(t, d, inner)
	box.Must("echo kept >/mnt/work/data/f && sync /mnt/work/data/f")
	kill(t, d)
	if out, code := box.Run("touch /mnt/work/data/g"); code == 0 {
		t.Errorf("a write went elsewhere: %s", out)
	}
	outer.Inside = []string{"/mnt/work/data/x", "/mnt/work/data"}
	mustMount(t, d, outer)
	if out, code := box.Run("touch /mnt/work/data/g"); code == 0 {
		t.Errorf("a write went beneath: %s", out)
	}
	mustMount(t, d, inner)
	if got := box.Must("cat /mnt/work/data/f; grep -c ' /mnt/work' /proc/self/mounts"); got != "kept\n2" {
		t.Errorf("made again: %q", got)
	}
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/work/data"); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := d.Block(within(t), "s", box.PID(), "/mnt/work/data"); err != nil {
			t.Fatal(err)
		}
	}
	box.Must("mkdir /mnt/work/x && rmdir /mnt/work/x && ls -l /mnt/work >/dev/null 2>&1 || :")
	if out, code := box.Run("touch /mnt/work/data/g"); code == 0 {
		t.Errorf("a write went beneath: %s", out)
	}
	if err := d.Unmount(within(t), "s", box.PID(), "/mnt/work"); !errs.Is(err, errs.Busy) {
		t.Errorf("with a dead one inside: %v", err)
	}
	mustMount(t, d, inner)
	box.Must("cat /mnt/work/data/f")
}

// While the servers are unreachable, nothing can be mounted inside a drive. The
// daemon reports a timeout, serves other requests, and can be killed.
func TestInsideServersAway(t *testing.T) {
	need.Linux(t, 6, 12)
	need.Time(t)
	box := nstest.Start(t)
	c := newCluster(t)
	d := c.daemon("idmap")
	outer := c.request(box, "s", "demo", "/", "/mnt/work")
	mustMount(t, d, outer)
	inner := c.request(box, "s", "other", "/", "/mnt/work/a/data")
	c.stop()
	// The mount answers from its cache until its leases expire.
	box.Must("until timeout 0.1 stat /mnt/work/none >/dev/null 2>&1; [ $? = 124 ]; do sleep 0.05; done")
	short, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := d.Mount(short, inner); !errs.Is(err, errs.Timeout) && !errs.Is(err, errs.Canceled) {
		t.Errorf("mounted without servers: %v", err)
	}
	if all, err := d.List(within(t)); err != nil || len(all) != 1 {
		t.Errorf("%+v, %v", all, err)
	}
	c.startMeta()
	mustMount(t, d, inner)
	box.Must("touch /mnt/work/a/data/f")
	kill(t, d)
	if _, err := d.Watch(within(t)); err != nil {
		t.Error(err)
	}
}

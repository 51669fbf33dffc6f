package nsmount_test

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/nsmount"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

func open(t *testing.T, box *nstest.Sandbox) *nsmount.Space {
	t.Helper()
	s, err := nsmount.Open(box.PID(), nsmount.Inside{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// tree makes a file system that stands nowhere, with one file in it.
func tree(t *testing.T, label string) int {
	t.Helper()
	fs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fs)
	if err := unix.FsconfigSetString(fs, "source", label); err != nil {
		t.Fatal(err)
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		t.Fatal(err)
	}
	fd, err := unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	if err := unix.Mkdirat(fd, label, 0o755); err != nil {
		t.Fatal(err)
	}
	return fd
}

func TestAttachAndDetach(t *testing.T) {
	box := nstest.Start(t)
	s := open(t, box)
	if found, err := s.Look(t.Context(), "/mnt/a/b"); found != nil || err != nil {
		t.Fatalf("before: %+v, %v", found, err)
	}
	if err := s.Attach(t.Context(), tree(t, "one"), nsmount.Place{Path: "/mnt/a/b"}); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("ls /mnt/a/b; stat -c %u:%g /mnt/a"); got != "one\n0:0" {
		t.Errorf("inside: %q", got)
	}
	found, err := s.Look(t.Context(), "/mnt/a/b/")
	if err != nil || found == nil || found.Type != "tmpfs" {
		t.Fatalf("after: %+v, %v", found, err)
	}
	if err := s.Attach(t.Context(), tree(t, "two"), nsmount.Place{Path: "/mnt/a/b"}); !errs.Is(err, errs.Exist) {
		t.Errorf("over another mount: %v", err)
	}
	if err := s.Detach(t.Context(), "/mnt/a/b", "0:0"); !errs.Is(err, errs.NotExist) {
		t.Errorf("of another device: %v", err)
	}
	// In its place, with a process inside; and away, while it is still there.
	box.Must("cd /mnt/a/b")
	if err := s.Attach(t.Context(), tree(t, "two"), nsmount.Place{Path: "/mnt/a/b", Instead: found.Device}); err != nil {
		t.Fatal(err)
	}
	if got := box.Must("ls /mnt/a/b; ls"); got != "two\none" {
		t.Errorf("replaced: %q", got)
	}
	if found, err = s.Look(t.Context(), "/mnt/a/b"); err != nil || found == nil {
		t.Fatal(found, err)
	}
	if err := s.Detach(t.Context(), "/mnt/a/b", found.Device); err != nil {
		t.Fatal(err)
	}
	want := ""
	if !need.HasLinux(t, 6, 5) {
		want = "one" // the replaced mount was only covered
	}
	if got := box.Must("ls /mnt/a/b"); got != want {
		t.Errorf("detached: %q", got)
	}
}

// Paths are those of the sandbox: its links cannot lead out of it.
func TestPaths(t *testing.T) {
	box := nstest.Start(t)
	s := open(t, box)
	box.Must(`cd /mnt && mkdir user root && mount -t tmpfs tmpfs root && mkdir root/mnt &&
		ln -s /mnt/root abs && ln -s ../../../../mnt/user up && ln -s loop loop && ln -s /proc/self/root magic &&
		touch file && chown 1000:1000 user`)
	for _, c := range []struct {
		path, stands string
		kind         errs.Kind
	}{
		{path: "/mnt/abs/x", stands: "/mnt/root/x"},
		{path: "/mnt/up/x", stands: "/mnt/user/x"},
		{path: "/mnt/up/../../../../mnt/y", stands: "/mnt/y"},
		{path: "/mnt/magic/mnt/z", stands: "/mnt/z"},
		{path: "/mnt/loop/x", kind: errs.Loop},
		{path: "/mnt/file", kind: errs.NotDir},
		{path: "/mnt/..", kind: errs.Invalid},
		{path: "/mnt/abs", kind: errs.Exist},
		{path: "/etc/not-ours", kind: errs.Access}, // the host's directory
		{path: "/mnt/" + strings.Repeat("n", 300), kind: errs.NameTooLong},
	} {
		err := s.Attach(t.Context(), tree(t, "here"), nsmount.Place{Path: c.path})
		if c.kind != errs.Other {
			if !errs.Is(err, c.kind) {
				t.Errorf("%s: %v, want %v", c.path, err, c.kind)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", c.path, err)
			continue
		}
		if got := box.Must("ls " + c.stands); got != "here" {
			t.Errorf("%s does not stand at %s: %q", c.path, c.stands, got)
		}
	}
	if got := box.Must("umount -l /mnt/user/x; stat -c %u:%g /mnt/user/x"); got != "1000:1000" {
		t.Errorf("the mount point in a user's directory belongs to %s", got)
	}
}

// Nothing is made where a mount fails.
func TestRefused(t *testing.T) {
	box := nstest.Start(t)
	s := open(t, box)
	if err := s.Attach(t.Context(), -1, nsmount.Place{Path: "/mnt/a/b"}); err == nil {
		t.Fatal("a bad descriptor was mounted")
	}
	if got := box.Must("ls /mnt"); got != "" {
		t.Errorf("left behind: %q", got)
	}
	box.End()
	if _, err := nsmount.Open(box.PID(), nsmount.Inside{}); !errs.Is(err, errs.NotExist) {
		t.Errorf("a sandbox that ended: %v", err)
	}
}

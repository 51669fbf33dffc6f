package kernel

import (
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/core"
	"agentdrive/internal/daemon/procfs"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

// nest mounts a tmpfs on a new directory d/sub/point and holds the path to it.
func nest(t *testing.T, s *fixture) (h *Hold, sub, point meta.Ino) {
	t.Helper()
	need.Admin(t)
	sub = s.remoteMake(&meta.Make{Parent: s.dir, Name: "sub", Mode: meta.ModeDir | 0o755})
	point = s.remoteMake(&meta.Make{Parent: sub, Name: "point", Mode: meta.ModeDir | 0o755})
	must(t, s.stat("sub/point")())
	h, err := s.m.Hold(t.Context(), []string{"d", "sub", "point"}, point)
	must(t, err)
	shell(t, "mount -t tmpfs nested "+s.path("sub/point"))
	t.Cleanup(func() {
		if countNested(t, s) > 0 {
			shell(t, "umount -l "+s.path("sub/point"))
		}
	})
	return h, sub, point
}

// shell runs a command in a separate process, because this one serves the
// mount.
func shell(t *testing.T, command string) string {
	t.Helper()
	out, err := exec.Command("sh", "-c", command).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
	return strings.TrimSpace(string(out))
}

// countNested counts the mounts of nest in a fixture. Other processes may be running the same tests.
func countNested(t *testing.T, s *fixture) (n int) {
	t.Helper()
	all, err := procfs.Mounts()
	must(t, err)
	for _, m := range all {
		if m.Source == "nested" && strings.HasPrefix(m.Dir, s.m.Dir()+"/") {
			n++
		}
	}
	return n
}

// A nested mount stays reachable whatever other mounts do to the directories on
// its path.
func TestHold(t *testing.T) {
	direct := func(s *fixture, ops ...any) {
		for _, op := range ops {
			_, err := s.fs.execRemote(op)
			must(t, err)
		}
	}
	for _, c := range []struct {
		name   string
		change func(s *fixture, sub, point meta.Ino)
		paths  []string // further paths that lead to it
	}{
		{name: "names are dropped", change: func(s *fixture, sub, point meta.Ino) {
			<-s.fs.invalidate(nil, core.Inval{Dir: s.dir, Name: "sub"}, core.Inval{Dir: sub, Name: "point"})
		}},
		{name: "attributes are dropped", change: func(s *fixture, sub, point meta.Ino) {
			<-s.fs.invalidate(nil, core.Inval{Ino: s.dir, Attr: true}, core.Inval{Ino: sub, Attr: true}, core.Inval{Ino: point, Attr: true})
		}},
		{name: "the mount point is removed", change: func(s *fixture, sub, point meta.Ino) {
			direct(s, &meta.Rmdir{Parent: sub, Name: "point"})
			<-s.fs.invalidate(nil, core.Inval{Dir: sub, Name: "point"})
		}},
		{name: "another directory takes its name", change: func(s *fixture, sub, point meta.Ino) {
			direct(s, &meta.Rmdir{Parent: sub, Name: "point"}, &meta.Make{Parent: sub, Name: "point", Mode: meta.ModeDir | 0o755})
			<-s.fs.invalidate(nil, core.Inval{Dir: sub, Name: "point"})
		}},
		{name: "a directory above is renamed", change: func(s *fixture, sub, point meta.Ino) {
			direct(s, &meta.Rename{OldParent: s.dir, OldName: "sub", NewParent: s.dir, NewName: "moved"})
			<-s.fs.invalidate(nil, core.Inval{Dir: s.dir, Name: "sub"}, core.Inval{Dir: s.dir, Name: "moved"})
		}, paths: []string{"moved/point", "sub/point", "moved/point"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newFixture(t, nil)
			h, sub, point := nest(t, s)
			c.change(s, sub, point)
			for _, p := range append([]string{"sub/point"}, c.paths...) {
				// Listings return directories too.
				shell(t, "ls -l "+s.path(".")+" "+s.path("sub")+" && mountpoint -q "+s.path(p))
			}
			if n := countNested(t, s); n != 1 {
				t.Fatalf("%d mounts", n)
			}
			shell(t, "umount "+s.path("sub/point"))
			<-h.Release()
			s.end()
		})
	}
}

// After a Hold ends, its entries follow the drive again and epochs are used.
func TestHoldEnds(t *testing.T) {
	s := newFixture(t, nil)
	h, sub, point := nest(t, s)
	_, err := s.fs.execRemote(&meta.Rmdir{Parent: sub, Name: "point"})
	must(t, err)
	if _, err := s.m.Hold(t.Context(), []string{"d", "sub"}, point); !errs.Is(err, errs.Stale) {
		t.Errorf("another directory was held: %v", err)
	}
	again, err := s.m.Hold(t.Context(), []string{"d", "sub", "point"}, 0)
	must(t, err) // the entry is still held
	<-h.Release()
	shell(t, "mountpoint -q "+s.path("sub/point")+" && umount "+s.path("sub/point"))
	<-again.Release()
	if _, err := s.m.Hold(t.Context(), []string{"d", "sub", "point"}, point); !errs.Is(err, errs.NotExist) {
		t.Errorf("a name that is gone was held: %v", err)
	}
	wantErrno(t, "after the end", s.stat("sub/point")(), unix.ENOENT)
	must(t, s.stat("sub")())
	n := s.count("lookup sub")
	<-s.fs.invalidate(nil, core.Inval{Epoch: true})
	must(t, s.stat("sub")())
	if s.m.conn.hasEpoch && s.count("lookup sub") == n {
		t.Error("no epoch was started")
	}
	s.end()
}

// This mount can rename a directory above a mount point, and the nested mount
// moves with it.
func TestHoldFollowsRename(t *testing.T) {
	s := newFixture(t, nil)
	h, sub, _ := nest(t, s)
	shell(t, "mv "+s.path("sub")+" "+s.path("new"))
	<-s.fs.invalidate(nil, core.Inval{Dir: s.dir, Name: "new"}, core.Inval{Dir: sub, Name: "point"})
	shell(t, "mountpoint -q "+s.path("new/point")+" && ! test -e "+s.path("sub")+" && umount "+s.path("new/point"))
	<-h.Release()
	s.end()
}

// A mount that another program makes inside the drive is detected and kept. An
// epoch would detach it, so the adapter waits for the entry timeouts instead.
func TestNested(t *testing.T) {
	need.Linux(t, 6, 12)
	need.Admin(t)
	for _, way := range []string{"host", "container"} {
		t.Run(way, func(t *testing.T) {
			s := newFixture(t, nil)
			sub := s.remoteMake(&meta.Make{Parent: s.dir, Name: "sub", Mode: meta.ModeDir | 0o755})
			point := s.remoteMake(&meta.Make{Parent: sub, Name: "point", Mode: meta.ModeDir | 0o755})
			run := func(command string) { shell(t, command) }
			if way == "container" {
				run = container(t)
			}
			run("mount -t tmpfs nested " + s.path("sub/point"))
			<-s.fs.invalidate(nil, core.Inval{Dir: sub, Name: "point"}, core.Inval{Dir: s.dir, Name: "sub"}, core.Inval{Ino: point})
			run("mountpoint -q " + s.path("sub/point"))
			told := s.fs.invalidate(nil, core.Inval{Epoch: true})
			select {
			case <-told:
				t.Error("an epoch finished before the entry timeouts expired")
			case <-time.After(50 * time.Millisecond):
			}
			run("mountpoint -q " + s.path("sub/point") + " && umount " + s.path("sub/point"))
			n := s.count("lookup sub")
			<-s.fs.invalidate(nil, core.Inval{Dir: s.dir, Name: "sub"}) // triggers a scan, which finds the mount gone
			until(t, "names are asked for again", func() bool {
				must(t, s.stat("sub")())
				return s.count("lookup sub") > n
			})
			must(t, s.m.Abort())
			<-told
		})
	}
}

// A mount on a file stays even if the file's name is invalidated before the next periodic scan.
func TestNewMountOnAFile(t *testing.T) {
	need.Linux(t, 6, 12)
	need.Admin(t)
	for _, way := range []string{"host", "container"} {
		t.Run(way, func(t *testing.T) {
			s := newFixture(t, nil)
			s.remoteMake(&meta.Make{Parent: s.dir, Name: ".env", Mode: meta.ModeRegular | 0o644})
			run := func(command string) { shell(t, command) }
			if way == "container" {
				run = container(t)
			}
			run("mount --bind /dev/null " + s.path(".env"))
			<-s.fs.invalidate(nil, core.Inval{Dir: s.dir, Name: ".env"})
			run("test -c " + s.path(".env") + " && umount " + s.path(".env"))
			must(t, s.m.Abort())
		})
	}
}

// container starts a process in a mount namespace of its own, and returns what runs a
// command there.
func container(t *testing.T) func(command string) {
	t.Helper()
	cmd := exec.Command("unshare", "-m", "sh", "-c", "echo ready && read end")
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() {
		must(t, in.Close())
		_ = cmd.Wait() // read found the end of its input
	})
	if n, err := out.Read(make([]byte, 8)); n == 0 {
		t.Fatalf("no mount namespace: %v", err)
	}
	return func(command string) {
		t.Helper()
		shell(t, fmt.Sprintf("nsenter -t %d -m -- sh -c '%s'", cmd.Process.Pid, command))
	}
}

// The Hold of a mount that a scan has found lasts until the next scan.
func TestRemovalEndsAHold(t *testing.T) {
	s := newFixture(t, nil)
	h, _, _ := nest(t, s)
	shell(t, "cd "+s.path("sub")+" && umount point && rmdir point && ! test -e point && mkdir point && touch point/file")
	<-h.Release()
	must(t, s.stat("sub/point/file")())
	s.end()
}

// The Backend takes up to 10 s to confirm a mount that a scan has found. That mount may be gone much earlier.
func TestReleaseDoesNotWaitForTheBackend(t *testing.T) {
	s := newFixture(t, nil)
	s.remoteMake(&meta.Make{Parent: s.dir, Name: "point", Mode: meta.ModeDir | 0o755})
	must(t, s.stat("point")())
	s.fs.hang(anyOp[core.LoneNames]())
	h, err := s.m.conn.holdExisting(nil, []string{"d", "point"})
	must(t, err)
	<-s.fs.held
	_, err = s.fs.execRemote(&meta.Rmdir{Parent: s.dir, Name: "point"})
	must(t, err)
	var releasing sync.WaitGroup
	releasing.Go(func() { <-h.Release() })
	until(t, "the name is free", func() bool { return s.stat("point")() == unix.ENOENT })
	s.fs.releaseHeld()
	releasing.Wait()
	s.end()
}

package mounter_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/kernel"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount/nstest"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
	"agentdrive/metaserver/metaclient"
)

// sharing is a sandbox with the drive "demo" at /mnt/writer. That mount shares nothing, like one of an
// earlier release. The drive has the large file f, which is full of the letter a.
type sharing struct {
	*cluster
	box    *nstest.Sandbox
	d      *mounter.Client
	mc     *metaclient.Client
	tokens map[string]meta.TokenID // by mount
}

func newSharing(t *testing.T) *sharing {
	need.Admin(t)
	need.Linux(t, 6, 12)
	need.Check(t, "FUSE passthrough", kernel.CheckSharedPages())
	return newSharingOnAnyKernel(t)
}

func newSharingOnAnyKernel(t *testing.T) *sharing {
	s := &sharing{box: nstest.Start(t), cluster: newCluster(t), tokens: map[string]meta.TokenID{}}
	s.d, s.mc = s.daemon("kept"), s.dial()
	t.Cleanup(func() { s.mc.Close() })
	s.mountIn("", "demo", "writer", meta.ReadWrite)
	s.box.Must(fmt.Sprintf(`cd /mnt; tr '\0' a </dev/zero | dd of=writer/f bs=%d count=1 iflag=fullblock conv=fsync status=none`, meta.MinSharedSize))
	return s
}

func (s *sharing) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *sharing) mountIn(workspace, drive, name string, mode meta.MountMode) {
	s.t.Helper()
	var info meta.DriveInfo
	s.check(s.mc.Leader(within(s.t), 0, meta.CallFindDrive, &meta.DriveCall{Name: drive}, &info))
	s.drives[drive], s.tokens[name] = info, meta.TokenID{byte(len(s.tokens) + 1)}
	r := s.request(s.box, "s", drive, "/", "/mnt/"+name)
	r.Workspace, r.Mode, r.Token = workspace, mode, s.token(drive, s.tokens[name])
	mustMount(s.t, s.d, r)
}

// readers mounts "demo" read-only.
func (s *sharing) readers(names ...string) {
	for _, name := range names {
		s.mountIn("team", "demo", name, meta.ReadOnly)
	}
}

// forks sets "demo" to shared pages, and mounts new forks of it.
func (s *sharing) forks(names ...string) {
	s.check(s.mc.SetSharedPages(within(s.t), "demo", true))
	for _, name := range names {
		_, err := s.mc.Fork(within(s.t), "demo", name)
		s.check(err)
		s.mountIn("team", name, name, meta.ReadWrite)
	}
}

func (s *sharing) rollBack(drive string, force bool) error {
	_, err := s.mc.RollbackWith(within(s.t), drive, meta.SnapshotCall{Name: "one", Force: force})
	return err
}

func (s *sharing) path(name string) string {
	return fmt.Sprintf("/proc/%d/root/mnt/%s", s.box.PID(), name)
}

func (s *sharing) metric(name, op string) (sum float64) {
	samples, err := s.d.Metrics(within(s.t))
	s.check(err)
	for _, x := range samples {
		if x.Name == "agentdrive_"+name && (op == "" || x.Labels[0].Value == op) {
			sum += x.Value
		}
	}
	return sum
}

// isCached reads a mount's file, and reports whether the daemon was spared all reads.
func (s *sharing) isCached(mount string) bool {
	s.t.Helper()
	before := s.metric("fuse_requests_total", "read")
	data, err := os.ReadFile(s.path(mount + "/f"))
	if err != nil || len(data) != meta.MinSharedSize || strings.Trim(string(data[1:]), "a") != "" {
		s.t.Fatalf("%s has %d bytes, or wrong ones: %v", mount, len(data), err)
	}
	return s.metric("fuse_requests_total", "read") <= before+2 // the last reader's may be counted late
}

func overwrite(mount, letter string) string {
	return fmt.Sprintf("printf %s | dd of=/mnt/%s/f conv=notrunc status=none", letter, mount)
}

func (s *sharing) mustFail(command, message string) {
	s.t.Helper()
	if out, code := s.box.Run(command); code == 0 || !strings.Contains(out, message) {
		s.t.Fatalf("%s: exit code %d, %q; want %q", command, code, out, message)
	}
}

// holderMain keeps a file open, or with "map" only mapped, and prints its first byte for each line of input.
// "pin" maps all pages and locks them in memory.
func holderMain(how, path string) {
	debug.SetPanicOnFault(true)
	first := make([]byte, 1)
	fd, err := unix.Open(path, unix.O_RDONLY, 0)
	switch how {
	case "map":
		first, err = unix.Mmap(fd, 0, 1, unix.PROT_READ, unix.MAP_SHARED)
		unix.Close(fd)
	case "pin":
		first, err = unix.Mmap(fd, 0, meta.MinSharedSize, unix.PROT_READ, unix.MAP_SHARED|unix.MAP_LOCKED)
	}
	read := func() (text string) {
		defer func() {
			if recover() != nil || err != nil {
				text = "error"
			}
		}()
		if how == "read" {
			_, err = unix.Pread(fd, first, 0)
		}
		return string(rune(first[0]))
	}
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		fmt.Println(read())
	}
}

type holder struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out io.Reader
}

// hold starts two processes for each mount: one with a handle, and one with only a mapping.
func (s *sharing) hold(mounts ...string) []holder {
	s.t.Helper()
	return s.holdWith(fmt.Sprint("nsenter --pid --target ", s.box.PID()), mounts...)
}

// holdWith is hold with the command that starts each process.
func (s *sharing) holdWith(launcher string, mounts ...string) (all []holder) {
	s.t.Helper()
	for _, mount := range mounts {
		for _, how := range []string{"read", "map"} {
			all = append(all, s.startHolder(launcher, how, mount))
		}
	}
	return all
}

func (s *sharing) startHolder(launcher, how, mount string) holder {
	s.t.Helper()
	args := append(strings.Fields(launcher), os.Args[0], "read-file", how, s.path(mount+"/f"))
	h := holder{cmd: exec.Command(args[0], args[1:]...)}
	h.in, _ = h.cmd.StdinPipe()
	h.out, _ = h.cmd.StdoutPipe()
	s.check(h.cmd.Start())
	s.t.Cleanup(h.end)
	s.see([]holder{h}, "a")
	return h
}

func (h holder) end() {
	h.in.Close()
	_ = h.cmd.Wait() // it may have been killed
}

func (s *sharing) see(holders []holder, want string) {
	s.t.Helper()
	for _, h := range holders {
		got := "killed"
		fmt.Fprintln(h.in)
		_, _ = fmt.Fscanln(h.out, &got)
		if got != want {
			s.t.Fatalf("%v sees %q, want %q", h.cmd.Args, got, want)
		}
	}
}

// `make test-vm-mounts` runs this test on a kernel without FUSE passthrough.
func TestLargeFilesOnAnyKernel(t *testing.T) {
	need.Time(t)
	s := newSharingOnAnyKernel(t)
	s.readers("r1", "r2")
	s.forks("fork")
	// On an older kernel, only the sandbox can open its mounts.
	reads := func(mount string) float64 {
		before := s.metric("fuse_requests_total", "read")
		s.box.Must("dd of=/dev/null bs=1M status=none if=" + mount + "/f")
		return s.metric("fuse_requests_total", "read") - before
	}
	reads("r1")
	want := kernel.CheckSharedPages() == nil
	if shared, reported := reads("r2") <= 2, s.metric("shared_pages_available", "") == 1; shared != want || reported != want {
		t.Errorf("pages are shared: %t, and reported as shared: %t; want %t", shared, reported, want)
	}
	s.box.Must(overwrite("writer", "b") + "; " + overwrite("fork", "c"))
	s.box.Must(`test "$(head -qc 1 r1/f r2/f fork/f)" = bbc`)
}

func TestSharedPagesStayInTheirWorkspace(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	_, err := s.mc.CreateSnapshot(within(t), "demo", "one", "")
	s.check(err)
	for _, drive := range []string{"demo", "demo@one"} {
		for i, workspace := range []string{"team", "team", "rival", "", ""} {
			name := fmt.Sprint(drive, i)
			s.mountIn(workspace, drive, name, meta.ReadOnly)
			if got := s.isCached(name); got != (i == 1) {
				t.Errorf("mount %d of %s finds the file in memory: %t", i, drive, got)
			}
		}
	}
	s.mountIn("team", "demo", "writable", meta.ReadWrite)
	held := s.hold("writable")
	s.box.Must(overwrite("writable", "b")) // the drive lacks the setting
	s.see(held, "b")
}

func TestSharedPagesFollowWrites(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.readers("r1", "r2")
	s.isCached("r1")
	s.box.Must(overwrite("writer", "z") + "; test $(head -c1 r2/f) = z && " + overwrite("writer", "a"))
	_, err := s.mc.CreateSnapshot(within(t), "demo", "one", "")
	s.check(err)
	held := s.hold("r1", "r2")
	if got := s.metric("shared_pages_bytes", ""); got != meta.MinSharedSize {
		t.Fatalf("%v bytes are shared", got)
	}
	for _, letter := range "bcdefgh" {
		s.box.Must(overwrite("writer", string(letter)))
		s.see(held[1:], string(letter))
	}
	s.box.Must("echo more >>writer/f; cmp writer/f r1/f && truncate -s 5000 writer/f && cmp writer/f r2/f")
	s.check(s.rollBack("demo", false))
	s.see(held, "a")
	s.isCached("r1")
}

func TestSharedPagesRaiseEvents(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.readers("r")
	s.hold("r")
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	s.check(err)
	events := os.NewFile(uintptr(fd), "inotify")
	defer events.Close()
	_, err = unix.InotifyAddWatch(fd, s.path("r/f"), unix.IN_MODIFY)
	s.check(err)
	s.box.Must(overwrite("writer", "b"))
	s.check(events.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err = events.Read(make([]byte, 4096))
	s.check(err)
}

func TestSharedPagesHideWritesAfterAccessEnds(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	for name, end := range map[string]func(mount string){
		"unmounted": func(mount string) { s.check(s.d.Unmount(within(t), "s", s.box.PID(), "/mnt/"+mount)) },
		"revoked":   func(mount string) { s.revoke("demo", s.tokens[mount]) },
	} {
		s.readers(name+"-alone", name, name+"-other")
		alone := s.hold(name + "-alone")
		end(name + "-alone")
		s.box.Must(overwrite("writer", "b"))
		s.see(alone, "error")
		alone[0].end()
		alone[1].end()
		s.box.Must(overwrite("writer", "a"))

		ended, other := s.hold(name), s.hold(name+"-other")
		end(name)
		s.see(other, "a")
		s.box.Must(overwrite("writer", "c"))
		s.see(other, "c")
		s.see(ended, "killed")
		other[0].end()
		other[1].end()
		s.box.Must(overwrite("writer", "a"))
	}
}

func TestSharedPagesKillOnlyInTheSandbox(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.readers("ended", "other")
	outside, other := s.holdWith("", "ended"), s.hold("other")
	s.box.Must(`unshare --pid --fork sh -c 'exec <ended/f >ready; exec sleep 1000' >/dev/null 2>&1 &
		timeout 60 sh -c 'until [ -e ready ]; do sleep 0.1; done'`)
	s.check(syscall.Kill(s.d.PID(), syscall.SIGKILL)) // the next daemon must know the sandbox too
	s.box.Must("cmp ended/f writer/f")
	s.revoke("demo", s.tokens["ended"])
	s.box.Must(overwrite("writer", "b"))
	s.see(outside, "error")
	outside[0].end()
	outside[1].end()
	s.box.Must("timeout 60 sh -c 'until cmp other/f writer/f; do sleep 0.1; done'") // once the nested holder is dead
	s.see(other, "b")
}

func TestSharedPagesOfForks(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.forks("f1", "f2", "f3")
	s.mountIn("", "f1", "old", meta.ReadWrite)
	if s.isCached("f1") || !s.isCached("f2") {
		t.Error("the forks do not share")
	}
	s.box.Must(overwrite("f3", "c") + "; sync f3/f; test $(head -c1 f3/f) = c")
	first, second := s.hold("f1"), s.hold("f2")
	first[0].end() // the mapping remains
	// A host may reclaim idle pages at any time. An invalidation drops locked pages too.
	pin := s.startHolder("", "pin", "f2")
	s.mustFail(overwrite("f1", "b"), "Text file busy")
	if err := os.Truncate(s.path("f1/f"), 1); !errors.Is(err, syscall.ETXTBSY) {
		t.Errorf("truncate: %v", err)
	}
	for _, change := range []string{overwrite("old", "b"), "truncate -s 1 old/f", "fallocate -p -l 4096 old/f", "echo | tee -a old/f"} {
		s.mustFail(change, "busy")
	}
	s.box.Must("touch -c old/f && chmod 600 f1/f")
	if !s.isCached("f2") {
		t.Error("refused writes have dropped the pages")
	}
	pin.end()
	s.stop()
	s.startMeta()
	s.mustFail(overwrite("old", "b"), "busy")
	s.box.Must("echo new >old/g && mv old/g old/f && test $(cat f1/f) = new")
	s.see(append(first[1:], second...), "a")
	pin = s.startHolder("", "pin", "f2")
	s.isCached("f2")
	if !s.isCached("f2") {
		t.Error("a replaced file keeps the other forks from caching")
	}
	pin.end()
	second[0].end()
	second[1].end()
	s.box.Must(overwrite("f2", "b") + " && test $(head -c1 f2/f) = b")
	s.see(first[1:], "a")
}

// With the limit, the file would take more than four hours.
func TestSharedPagesAvoidTheLimitOfAnotherFork(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.forks("slow", "fast")
	s.check(s.mc.SetLimits(within(t), "slow", nil, new(uint64(1<<10))))
	held, err := os.Open(s.path("slow/f"))
	s.check(err)
	defer held.Close()
	s.isCached("fast")
}

func TestSharedPagesCannotBeChanged(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.forks("f1", "f2")
	held := s.hold("f2")
	f, err := os.Open(s.path("f1/f"))
	s.check(err)
	defer f.Close()
	if _, err := os.OpenFile(fmt.Sprint("/proc/self/fd/", f.Fd()), os.O_RDWR, 0); !errors.Is(err, syscall.ETXTBSY) {
		t.Errorf("opening it again for writing: %v", err)
	}
	shared, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
	s.check(err)
	defer unix.Munmap(shared)
	if err := unix.Mprotect(shared, unix.PROT_WRITE); err != syscall.EACCES {
		t.Errorf("mprotect: %v", err)
	}
	private, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	s.check(err)
	defer unix.Munmap(private)
	_, err = unix.Getrandom(private, 0) // a store by the kernel, because this process is also the servers
	s.check(err)
	s.see(held, "a")
}

func TestSharedPagesAndForcedChanges(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.box.Must(overwrite("writer", "z"))
	_, err := s.mc.CreateSnapshot(within(t), "demo", "one", "")
	s.check(err)
	s.box.Must(overwrite("writer", "a"))
	s.forks("f1", "f2", "f3")
	s.readers("r")
	parent, first, second := s.hold("r"), s.hold("f1"), s.hold("f2")
	if err := s.rollBack("demo", false); !errs.Is(err, errs.Busy) || !strings.Contains(err.Error(), "shared pages") {
		t.Fatalf("rollback: %v", err)
	}
	s.see(parent, "a")
	s.check(s.rollBack("demo", true))
	s.see(first, "a")
	s.see(parent, "killed")
	parent[0].end()
	parent[1].end()
	s.box.Must("test $(head -c1 r/f) = z")

	_, err = s.mc.Fork(within(t), "f3", "child")
	s.check(err)
	s.mountIn("team", "child", "child", meta.ReadWrite)
	s.box.Must(overwrite("child", "m"))
	third := s.hold("f3")
	if _, err := s.mc.MergeWith(within(t), "child", meta.MergeCall{}); !errs.Is(err, errs.Busy) {
		t.Fatalf("merge: %v", err)
	}
	_, err = s.mc.MergeWith(within(t), "child", meta.MergeCall{Force: true})
	s.check(err)
	s.see(first, "a")
	s.see(third, "killed")
	s.box.Must("cmp f3/f child/f")

	s.check(s.mc.SetSharedPages(within(t), "f1", false))
	s.mountIn("", "f1", "old", meta.ReadWrite)
	s.box.Must(overwrite("old", "b"))
	s.see(second, "a")
	s.see(first, "killed")

	// Holders are spared if nobody else needs their pages.
	s.check(s.mc.SetSharedPages(within(t), "f2", false))
	s.mountIn("", "f2", "old2", meta.ReadWrite)
	s.box.Must(overwrite("old2", "b"))
	s.see(second, "error")
}

func TestSharedPagesSurviveTheDaemon(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.readers("r1", "r2")
	live := s.hold("r1", "r2")
	s.forks("f1", "f2")
	s.mountIn("", "f1", "old", meta.ReadWrite)
	fixed := s.hold("f1", "f2")
	fixed[0].end()
	for _, letter := range []string{"b", "c"} {
		s.check(syscall.Kill(s.d.PID(), syscall.SIGKILL))
		s.box.Must(overwrite("writer", letter))
		s.see(live, letter)
		s.see(fixed[1:], "a")
		s.box.Must("cmp r1/f writer/f && cmp f1/f f2/f")
		s.mustFail(overwrite("old", "b"), "busy")
		s.mustFail(overwrite("f1", "b"), "Text file busy")
	}
	fixed[1].end()
	s.box.Must(overwrite("f1", "b") + " && " + overwrite("old", "c"))
	s.check(s.d.Stop(within(t), false))
	s.see(append(live, fixed[2:]...), "error")
}

func TestSharedPagesAddNoOpensToSourceTrees(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.box.Must("for i in $(seq 1200); do echo $i >writer/$i.c; done")
	_, err := s.mc.CreateSnapshot(within(t), "demo", "one", "")
	s.check(err)
	s.mountIn("team", "demo@one", "snapshot", meta.ReadOnly)
	before := s.metric("fuse_requests_total", "open")
	s.box.Must("cat snapshot/*.c >/dev/null")
	if opens := s.metric("fuse_requests_total", "open") - before; opens > 1 {
		t.Errorf("%v opens", opens)
	}
	s.isCached("snapshot")
}

func TestSharedPagesOfAFileThatComesBack(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.forks()
	s.box.Must(overwrite("writer", "z"))
	_, err := s.mc.CreateSnapshot(within(t), "demo", "one", "")
	s.check(err)
	s.box.Must(overwrite("writer", "a"))
	s.readers("r")
	held := s.hold("r")
	s.box.Must("rm writer/f")
	s.see(held, "a")
	s.check(s.rollBack("demo", true))
	if out, _ := s.box.Run("head -c1 r/f"); out == "a" {
		t.Error("a new handle reads the content from before the rollback")
	}
	held[0].end()
	held[1].end()
	s.box.Must("cmp r/f writer/f")
}

func TestSharedPagesAfterALostSession(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.forks("f1", "f2")
	first, second, paused := s.hold("f1"), s.hold("f2"), s.d.PID()
	s.d = s.daemon("idmap")
	s.mountIn("", "f1", "remote1", meta.ReadWrite)
	s.mountIn("", "f2", "remote2", meta.ReadWrite)
	s.check(syscall.Kill(paused, syscall.SIGSTOP))
	s.box.Run("until " + overwrite("remote1", "b") + "; do sleep 0.1; done; chmod 600 remote2/f")
	s.check(syscall.Kill(paused, syscall.SIGCONT))
	s.see(second, "a")
	s.see(first, "killed")
	s.box.Must("cmp f1/f remote1/f && cmp f2/f remote2/f")
	s.mustFail(overwrite("remote2", "b"), "busy")
}

func TestSharedPagesAreOpenedDuringTakeovers(t *testing.T) {
	need.Time(t)
	s := newSharing(t)
	s.readers("r1", "r2")
	s.forks("f1", "f2")
	s.box.Must(`for m in r1 r2 f1 f1 f2; do
		until [ -e stop ]; do [ "$(head -c1 $m/f)" = a ] || echo $m; done >>failures 2>&1 &
	done`)
	for range 8 {
		s.box.Must("cmp r1/f f1/f; for i in $(seq 20); do head -c1 f2/f; done")
		for s.metric("shared_pages_opens_total", "") == 0 { // until the new daemon answers
			s.box.Must("head -c1 f2/f")
		}
		s.check(syscall.Kill(s.d.PID(), syscall.SIGKILL))
	}
	if failures := s.box.Must("touch stop; wait; cat failures"); failures != "" {
		t.Error(failures)
	}
	s.box.Must(overwrite("f1", "b") + " && " + overwrite("f2", "b") + " && until " + overwrite("writer", "b") + "; do sleep 0.1; done")
}

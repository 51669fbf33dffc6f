package mountd_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/fuseclient/mountd"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
	"agentdrive/metaserver/meta"
)

func TestMountAndUmount(t *testing.T) {
	f := setup(t)
	st := f.mustStart(t)
	if st.Already || st.Pid == 0 || st.Session != 7 || st.State != mountd.StateMounted {
		t.Fatalf("%+v", st)
	}
	again, err := f.start("demo", "rw")
	if err != nil || !again.Already || again.Pid != st.Pid {
		t.Fatalf("second mount: %+v, %v", again, err)
	}
	for _, c := range [][2]string{{"other", "rw"}, {"demo", "ro"}} {
		_, err := f.start(c[0], c[1])
		wantKind(t, err, errs.Busy)
	}
	strict := f.config("demo", "rw")
	strict.Strict = true
	_, err = f.reg.Prepare(context.Background(), strict)
	wantKind(t, err, errs.Busy)
	_, err = mountd.Registry(t.TempDir()).Stats(context.Background(), f.dir)
	wantKind(t, err, errs.NotExist)
	if errs.HintOf(err) == "" || !strings.HasPrefix(err.Error(), "stats: ") {
		t.Errorf("a mount of another data directory: %v, hint %q", err, errs.HintOf(err))
	}
	if err := os.WriteFile(filepath.Join(f.dir, "x"), []byte("y"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := f.reg.Sync(context.Background(), filepath.Join(f.dir, "sub", "dir")); err != nil {
		t.Fatal("sync of a directory inside:", err)
	}
	if all := f.list(t); len(all) != 1 || all[0].Dir != f.dir {
		t.Fatalf("%+v", all)
	}
	if out, err := f.umount(mountd.Plain); err != nil || out.Dead {
		t.Fatal(out, err)
	}
	if f.mounted(t) || len(f.list(t)) != 0 {
		t.Fatal("still there")
	}
	if log, _ := os.ReadFile(f.backing + ".log"); string(log) != "sync\nflush\nflush\nclose\n" {
		t.Errorf("asked of the filesystem: %q", log)
	}
	_, err = f.umount(mountd.Plain)
	wantKind(t, err, errs.NotExist)
	wantKind(t, f.reg.Sync(context.Background(), f.dir), errs.NotExist)
}

// What an older version wrote down about a mount that lives on is understood.
func TestOldRecord(t *testing.T) {
	f := setup(t)
	if _, err := f.start("demo", "ro"); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(string(f.reg) + "/*.json")
	if err != nil || len(files) != 1 {
		t.Fatal(files, err)
	}
	b, err := os.ReadFile(files[0])
	if err != nil {
		t.Fatal(err)
	}
	old := strings.NewReplacer(`"version": 2`, `"version": 1`, `"mode": "ro"`, `"read_only": true`).Replace(string(b))
	if err := os.WriteFile(files[0], []byte(old), 0o600); err != nil {
		t.Fatal(err)
	}
	if all := f.list(t); len(all) != 1 || all[0].Mode != meta.ReadOnly || !strings.Contains(old, "read_only") {
		t.Errorf("%s is read as %+v", old, all)
	}
}

func TestDirectoryMustBeEmpty(t *testing.T) {
	f := setup(t)
	if err := os.MkdirAll(filepath.Join(f.dir, "file"), 0o700); err != nil {
		t.Fatal(err)
	}
	_, err := f.start("demo", "rw")
	wantKind(t, err, errs.NotEmpty)
	f.dir = filepath.Join(f.backing, "plain")
	if err := os.WriteFile(f.dir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = f.start("demo", "rw")
	wantKind(t, err, errs.NotDir)
}

func TestFailureOfTheDaemonComesBack(t *testing.T) {
	f := setup(t)
	_, err := f.start("missing", "rw")
	wantKind(t, err, errs.NotExist)
	if errs.HintOf(err) != "create it" || exists(f.dir) {
		t.Errorf("hint %q, directory left: %v", errs.HintOf(err), exists(f.dir))
	}
}

// The keeper of a daemon that failed to mount holds the lock a moment longer.
func TestUmountAfterFailedMount(t *testing.T) {
	f := setup(t)
	if err := os.MkdirAll(string(f.reg), 0o700); err != nil {
		t.Fatal(err)
	}
	lock, err := lockfile.Try(filepath.Join(string(f.reg), mountd.Key(f.dir)+".lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	_, err = f.umount(mountd.Plain)
	wantKind(t, err, errs.NotExist)
}

func TestBusy(t *testing.T) {
	f := setup(t)
	f.mustStart(t)
	open, err := os.Create(filepath.Join(f.dir, "open"))
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	_, err = f.umount(mountd.Plain)
	wantKind(t, err, errs.Busy)
	if !strings.Contains(err.Error(), fmt.Sprintf("(%d)", os.Getpid())) || errs.HintOf(err) == "" {
		t.Errorf("it does not name us: %v; hint %q", err, errs.HintOf(err))
	}
	open.Close()
	if _, err := f.umount(mountd.Plain); err != nil {
		t.Fatal(err)
	}
}

// What no process uses is busy for a moment only, and is waited for.
func TestBusyForAMoment(t *testing.T) {
	need.Admin(t)
	f := setup(t)
	f.mustStart(t)
	inner := filepath.Join(f.dir, "inner")
	if err := os.WriteFile(inner, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount(os.DevNull, inner, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	gone := make(chan error, 1)
	time.AfterFunc(100*time.Millisecond, func() { gone <- unix.Unmount(inner, 0) })
	if _, err := f.umount(mountd.Plain); err != nil {
		t.Error(err)
	}
	if err := <-gone; err != nil {
		t.Fatal(err)
	}
}

// After a lazy unmount the open file works on, the directory takes a new
// mount, and the daemon ends with the file.
func TestLazy(t *testing.T) {
	f := setup(t)
	first := f.mustStart(t)
	open, err := os.Create(filepath.Join(f.dir, "open"))
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	out, err := f.umount(mountd.Lazy)
	if err != nil || !out.Detached || len(out.Users) == 0 || f.mounted(t) {
		t.Fatal(out, err)
	}
	if _, err := open.WriteString("works on"); err != nil {
		t.Fatal(err)
	}
	second := f.mustStart(t)
	if second.Pid == first.Pid {
		t.Fatal("same daemon")
	}
	eventually(t, "both listed", func() bool {
		all := f.list(t)
		return len(all) == 2 && (all[0].State == mountd.StateDetached || all[1].State == mountd.StateDetached)
	})
	open.Close()
	eventually(t, "detached daemon ends", func() bool { return len(f.list(t)) == 1 })
}

func TestUmountWhileMountedElsewhere(t *testing.T) {
	need.Time(t)
	need.Admin(t)
	f, elsewhere := setup(t), t.TempDir()
	f.mustStart(t)
	if err := unix.Mount(f.dir, elsewhere, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	defer unix.Unmount(elsewhere, unix.MNT_DETACH)
	if out, err := f.umount(mountd.Plain); err != nil || !out.Detached || f.mounted(t) {
		t.Fatal(out, err)
	}
	if err := os.WriteFile(filepath.Join(elsewhere, "file"), nil, 0o644); err != nil {
		t.Error(err)
	}
	if err := unix.Unmount(elsewhere, 0); err != nil {
		t.Fatal(err)
	}
	eventually(t, "detached daemon ends", func() bool { return len(f.list(t)) == 0 })
}

func TestForceSaysWhatItDiscards(t *testing.T) {
	need.Admin(t)
	f := setup(t)
	f.mustStart(t)
	open, err := os.Create(filepath.Join(f.dir, "open"))
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	if err := os.WriteFile(f.backing+".away", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err = f.reg.Umount(ctx, f.dir, mountd.Plain) // cannot flush
	wantKind(t, err, errs.Timeout)
	if !f.mounted(t) || !strings.Contains(errs.HintOf(err), "--force") {
		t.Fatalf("mounted %v, hint %q", f.mounted(t), errs.HintOf(err))
	}
	out, err := f.umount(mountd.Force)
	if err != nil || out.DiscardedBytes != 123 || out.DiscardedFiles != 2 || f.mounted(t) {
		t.Fatalf("%+v, %v", out, err)
	}
	if _, err := open.WriteString("x"); err == nil {
		t.Error("the open file still works")
	}
}

func TestDeadDaemon(t *testing.T) {
	f := setup(t)
	kill := func() {
		t.Helper()
		st := f.mustStart(t)
		if err := syscall.Kill(st.Pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		eventually(t, "mount is dead", func() bool {
			all := f.list(t)
			return len(all) == 1 && all[0].State == mountd.StateDead
		})
	}
	kill()
	out, err := f.umount(mountd.Plain)
	if err != nil || !out.Dead || f.mounted(t) || len(f.list(t)) != 0 {
		t.Fatal(out, err)
	}
	kill()
	st, err := f.start("demo", "ro") // mounting again takes the dead one away
	if err != nil || st.Already || !st.Buried {
		t.Fatalf("%+v, %v", st, err)
	}
}

func TestStopAllCutsOff(t *testing.T) {
	need.Admin(t)
	f := setup(t)
	f.mustStart(t)
	open, err := os.Create(filepath.Join(f.dir, "open"))
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	done, err := f.reg.StopAll(ctx, mountd.Stop)
	if err != nil || len(done) != 1 || len(done[f.dir].Users) == 0 {
		t.Fatalf("%+v, %v", done, err)
	}
	if f.mounted(t) || len(f.list(t)) != 0 {
		t.Fatal("still there")
	}
	if log, _ := os.ReadFile(f.backing + ".log"); !strings.HasPrefix(string(log), "flush\n") {
		t.Errorf("not flushed: %q", log)
	}
}

func TestSignalStopsInOrder(t *testing.T) {
	f := setup(t)
	st := f.mustStart(t)
	if err := syscall.Kill(st.Pid, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	eventually(t, "unmounted", func() bool { return !f.mounted(t) && len(f.list(t)) == 0 })
}

func TestUnmountedByHand(t *testing.T) {
	need.Admin(t)
	f := setup(t)
	f.mustStart(t)
	if err := syscall.Unmount(f.dir, 0); err != nil {
		t.Fatal(err)
	}
	eventually(t, "daemon has ended", func() bool { return len(f.list(t)) == 0 })
	if log, _ := os.ReadFile(f.backing + ".log"); string(log) != "flush\nclose\n" {
		t.Errorf("asked of the filesystem: %q", log)
	}
}

// A connection cut by somebody else leaves no dead mount behind.
func TestAborted(t *testing.T) {
	need.Admin(t)
	f := setup(t)
	f.mustStart(t)
	var st syscall.Stat_t
	if err := syscall.Stat(f.dir, &st); err != nil {
		t.Fatal(err)
	}
	abort, err := openAbortSwitch(f.backing+".test", unix.Minor(st.Dev))
	if err != nil {
		t.Fatal(err)
	}
	defer abort.Close()
	if _, err := abort.WriteString("1"); err != nil {
		t.Fatal(err)
	}
	eventually(t, "daemon has ended", func() bool { return len(f.list(t)) == 0 && !f.mounted(t) })
}

func TestForeignMountIsLeftAlone(t *testing.T) {
	f := setup(t)
	f.dir = "/proc"
	_, err := f.start("demo", "rw")
	wantKind(t, err, errs.Busy)
	_, err = f.umount(mountd.Force)
	wantKind(t, err, errs.NotExist)
	if !f.mounted(t) {
		t.Fatal("/proc is gone")
	}
	f.dir = f.backing // not a mount: nothing to clean up
}

func TestPrepare(t *testing.T) {
	f := setup(t)
	if already, err := f.reg.Prepare(context.Background(), f.config("demo", "rw")); already || err != nil {
		t.Fatal(already, err)
	}
	f.mustStart(t)
	if already, err := f.reg.Prepare(context.Background(), f.config("demo", "rw")); !already || err != nil {
		t.Fatal(already, err)
	}
}

func TestCanonical(t *testing.T) {
	base, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	real := filepath.Join(base, "real")
	if err := os.Mkdir(real, 0o700); err != nil {
		t.Fatal(err)
	}
	for link, target := range map[string]string{"abs": real, "rel": "real", "loop": "loop"} {
		if err := os.Symlink(target, filepath.Join(base, link)); err != nil {
			t.Fatal(err)
		}
	}
	for in, want := range map[string]string{
		"real": real, "abs": real, "rel": real, "abs/new/dir": real + "/new/dir", "none/../rel": real,
	} {
		got, err := mountd.Canonical(filepath.Join(base, in))
		if err != nil || got != want {
			t.Errorf("%s: %s, %v; want %s", in, got, err, want)
		}
	}
	if got, err := mountd.Canonical(filepath.Join(base, "loop")); err == nil {
		t.Errorf("loop: %s", got)
	}
}

func TestSyncAndUmountReportEarlierLoss(t *testing.T) {
	f := setup(t)
	f.mustStart(t)
	if err := os.WriteFile(f.backing+".lost", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wantKind(t, f.reg.Sync(context.Background(), f.dir), errs.IO)
	if err := f.reg.Sync(context.Background(), f.dir); err != nil {
		t.Error("second sync:", err)
	}
	_, err := f.umount(mountd.Plain)
	wantKind(t, err, errs.IO)
	if f.mounted(t) {
		t.Error("still mounted")
	}
}

// After umount(8) during an outage the daemon keeps its buffered writes until the
// servers return or the operator discards them.
func TestFinalFlushWaitsForTheServers(t *testing.T) {
	need.Admin(t)
	for _, force := range []bool{false, true} {
		f := setup(t)
		f.mustStart(t)
		if err := os.WriteFile(f.backing+".away", nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := syscall.Unmount(f.dir, syscall.MNT_DETACH); err != nil {
			t.Fatal(err)
		}
		if all := f.list(t); len(all) != 1 || all[0].DirtyBytes == 0 {
			t.Fatalf("%+v", all)
		}
		var err error
		if force {
			_, err = f.umount(mountd.Force)
		} else {
			err = os.Remove(f.backing + ".away")
		}
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the daemon ends", func() bool { return len(f.list(t)) == 0 })
		if log, _ := os.ReadFile(f.backing + ".log"); strings.Contains(string(log), "flush") == force {
			t.Errorf("force %v: calls %q", force, log)
		}
	}
}

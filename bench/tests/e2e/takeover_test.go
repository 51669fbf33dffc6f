package e2e

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"agentdrive/bench/cluster"
	"agentdrive/internal/daemon"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/testing/need"
)

var takeoverKills = flag.Int("takeover.kills", 12, "how often TestDaemonKills kills the daemons")

// daemonOf returns the daemon that has a lock file, once it is not the process old.
func daemonOf(c *cluster.Cluster, lock string, old int) (pid int) {
	c.Eventually("a new daemon", func() bool {
		pid, _, _ = lockfile.Held(lock)
		return pid != 0 && pid != old
	})
	return pid
}

// lockOf returns the lock file that a daemon holds.
func lockOf(t *testing.T, pid int) string {
	for fd := range 64 {
		if path, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd)); strings.HasSuffix(path, ".lock") {
			return path
		}
	}
	t.Fatalf("process %d holds no lock file", pid)
	return ""
}

func keeperOf(c *cluster.Cluster, daemon int) (found int) {
	group, _ := syscall.Getpgid(daemon)
	c.Eventually("a keeper process", func() bool {
		for _, pid := range cluster.Processes(c.Root) {
			line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if g, _ := syscall.Getpgid(pid); g == group && bytes.Contains(line, []byte("\x00holder\x00")) {
				found = pid
			}
		}
		return found != 0
	})
	return found
}

// takeoverWork is work that fails if a request is lost or executed twice.
type takeoverWork struct {
	t       *testing.T
	stopped atomic.Bool
	wg      sync.WaitGroup
}

// repeat calls step with 0, 1, ... and then finish with the number of calls.
func (w *takeoverWork) repeat(name string, step, finish func(n int) error) {
	w.wg.Go(func() {
		n := 0
		var err error
		for ; err == nil && (n == 0 || !w.stopped.Load()); n++ {
			err = step(n)
		}
		if err == nil && finish != nil {
			err = finish(n)
		}
		w.t.Logf("%s: %d rounds", name, n)
		if err != nil {
			w.t.Errorf("%s: %v", name, err)
		}
	})
}

func (w *takeoverWork) fio(name, dir string) {
	w.repeat(name, func(n int) error {
		return try(dir, "fio", "--name=verify", "--size=8m", "--bsrange=4k-1m", "--rw=randwrite", "--verify=crc32c", "--verify_fatal=1",
			"--verify_state_save=0", "--direct="+strconv.Itoa(n%2),
			"--ioengine="+[]string{"psync", "psync", "mmap", "libaio"}[n%4], "--randseed="+strconv.Itoa(n))
	}, nil)
}

// names uses operations that fail when repeated.
func (w *takeoverWork) names(prefix string) {
	w.repeat("names "+prefix, func(int) error {
		fd, err := unix.Open(prefix+"file", unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_CLOEXEC, 0o644)
		time.Sleep(time.Millisecond)
		return errors.Join(err, unix.Close(fd), unix.Mkdir(prefix+"dir", 0o755), unix.Link(prefix+"file", prefix+"link"), unix.Symlink("x", prefix+"symlink"),
			unix.Rename(prefix+"file", prefix+"moved"), unix.Unlink(prefix+"moved"),
			unix.Unlink(prefix+"link"), unix.Unlink(prefix+"symlink"), unix.Rmdir(prefix+"dir"))
	}, nil)
}

// appends never syncs, and reads the result at the path other.
func (w *takeoverWork) appends(path, other string, flags int) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND|flags, 0o644)
	noError(w.t, err)
	var want bytes.Buffer
	w.repeat("appends to "+path, func(n int) error {
		time.Sleep(200 * time.Microsecond)
		line := strconv.Itoa(n) + "\n"
		want.WriteString(line)
		_, err := file.WriteString(line)
		return err
	}, func(int) error {
		got, err := os.ReadFile(other)
		if err == nil && !bytes.Equal(got, want.Bytes()) {
			err = fmt.Errorf("%d bytes differ from the %d that were written", len(got), want.Len())
		}
		return errors.Join(err, file.Close())
	})
}

// workDir checks that getcwd would succeed in a process whose working directory nobody else uses.
func (w *takeoverWork) workDir(dir string) {
	idle := exec.Command("sleep", "infinity")
	idle.Dir = dir
	noError(w.t, idle.Start())
	stop := sync.OnceFunc(func() {
		idle.Process.Kill()
		idle.Wait()
	})
	w.t.Cleanup(stop)
	w.repeat("getcwd", func(int) error {
		time.Sleep(100 * time.Microsecond) // paces the samples; there is nothing to wait for
		path, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", idle.Process.Pid))
		if err == nil && path != dir {
			err = fmt.Errorf("the working directory is %q", path)
		}
		return err
	}, func(int) error {
		stop()
		return nil
	})
}

// replayedNames changes names in dir while a program watches them in another mount. Each name is soon used
// again, so a replayed call that reached the drive would remove or move a file.
func (w *takeoverWork) replayedNames(dir, watched string) {
	noError(w.t, errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(dir+"/file", nil, 0o644), os.Mkdir(dir+"/dir", 0o755)))
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	noError(w.t, err)
	events := os.NewFile(uintptr(fd), "inotify")
	w.t.Cleanup(func() { events.Close() })
	_, err = unix.InotifyAddWatch(fd, watched, unix.IN_CREATE)
	noError(w.t, err)
	buffer := make([]byte, 1<<20)
	w.repeat("replayed names", func(n int) error {
		err := errors.Join(unix.Rename(dir+"/file", dir+"/moved"), unix.Unlink(dir+"/moved"), unix.Mknod(dir+"/file", unix.S_IFREG|0o644, 0),
			unix.Rmdir(dir+"/dir"), unix.Mkdir(dir+"/dir", 0o755))
		if err != nil || n%200 != 0 {
			return err
		}
		mark := fmt.Sprint("mark", n) // no kill may lose its event
		err = errors.Join(os.Mkdir(dir+"/"+mark, 0o755), events.SetDeadline(time.Now().Add(2*time.Minute)))
		for length := 0; err == nil && !bytes.Contains(buffer[:length], []byte(mark)); {
			length, err = events.Read(buffer)
		}
		return err
	}, nil)
}

// openFile keeps a file in dir open during all kills. A program that watches it in another mount must learn of its close.
func (w *takeoverWork) openFile(dir, watched string) {
	noError(w.t, os.Mkdir(dir, 0o755))
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	noError(w.t, err)
	events := os.NewFile(uintptr(fd), "inotify")
	w.t.Cleanup(func() { events.Close() })
	_, err = unix.InotifyAddWatch(fd, watched, unix.IN_CLOSE_WRITE|unix.IN_MODIFY)
	noError(w.t, err)
	await := func(mask byte) (err error) {
		const maskAt, eventBytes = 4, 2 * unix.SizeofInotifyEvent // with a short name
		event := make([]byte, eventBytes)
		for err = events.SetDeadline(time.Now().Add(2 * time.Minute)); err == nil && event[maskAt] != mask; {
			_, err = events.Read(event)
		}
		return err
	}
	noError(w.t, unix.Mknod(dir+"/upload", unix.S_IFREG|0o644, 0))
	noError(w.t, await(unix.IN_CLOSE_WRITE))
	f, err := os.OpenFile(dir+"/upload", os.O_WRONLY|os.O_SYNC, 0)
	noError(w.t, err)
	w.t.Cleanup(func() { f.Close() })
	_, err = f.WriteString("part")
	noError(w.t, errors.Join(err, await(unix.IN_MODIFY)))
	w.repeat("an open file", func(int) error {
		time.Sleep(100 * time.Millisecond) // there is nothing to do until the kills have ended
		return nil
	}, func(int) error { return errors.Join(f.Close(), await(unix.IN_CLOSE_WRITE)) })
}

// TestDaemonKills kills the daemons of a mount and a volume at random moments, and
// replaces them as an upgrade does. No application may notice.
func TestDaemonKills(t *testing.T) {
	needTakeover(t)
	c := start(t, 1)
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	volume := newVolume(t, c, "disk", "128M")
	pids := []int{pidOf(t, c, a), volume.attach(volume.dir).Pid}
	locks, session := []string{lockOf(t, pids[0]), lockOf(t, pids[1])}, sessionOf(c, a)
	must(t, a, "sh", "-c", "mkdir own shared fio idle && git init -q git && sqlite3 db 'create table t(mount)'")
	held, err := os.Create(a + "/held")
	noError(t, err)
	defer held.Close()
	_, err = held.WriteString("unsynced")
	noError(t, errors.Join(err, unix.Flock(int(held.Fd()), unix.LOCK_EX), os.Link(a+"/held", a+"/lock"), os.Remove(a+"/held")))
	deleted, err := os.OpenFile(a, os.O_RDWR|unix.O_TMPFILE, 0o600)
	noError(t, err)
	defer deleted.Close()
	must(t, volume.dir, "dd", "if=/dev/urandom", "of=probe", "bs=4k", "count=1", "conv=fsync")
	probe, err := os.OpenFile(volume.dir+"/probe", os.O_RDONLY|unix.O_DIRECT, 0)
	noError(t, err)
	defer probe.Close()
	aligned, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	noError(t, err)
	defer unix.Munmap(aligned)

	w := &takeoverWork{t: t}
	defer func() { w.stopped.Store(true); w.wg.Wait() }()
	w.openFile(b+"/open", a+"/open")
	w.fio("fio", a+"/fio")
	w.fio("fio on the volume", volume.dir)
	for _, prefix := range []string{a + "/own/", a + "/shared/a-", b + "/shared/b-"} {
		w.names(prefix)
	}
	w.appends(a+"/own/log", b+"/own/log", 0)
	w.appends(a+"/own/synced", b+"/own/synced", os.O_SYNC)
	w.workDir(a + "/idle")
	w.replayedNames(b+"/replayed", a+"/replayed")
	w.names(a + "/replayed/watcher-") // the daemon restarts these calls, to order their events
	w.repeat("git", func(n int) error {
		return try(a+"/git", "sh", "-c", fmt.Sprintf("date +%%N >f%d && git add . && git -c user.name=a -c user.email=a@example.com commit -qm x", n%20))
	}, func(n int) error {
		return try(b+"/git", "sh", "-c", fmt.Sprintf("git fsck --strict && test $(git rev-list --count HEAD) = %d", n))
	})
	for i, dir := range []string{a, b} {
		sql := func(text string) error { return try(dir, "sqlite3", "-bail", "-cmd", ".timeout 120000", "db", text) }
		w.repeat("SQLite in "+dir, func(int) error {
			time.Sleep(50 * time.Millisecond)
			return sql(fmt.Sprintf("insert into t values(%d)", i))
		}, func(n int) error {
			return sql(fmt.Sprintf("create temp table ok(x check(x)); insert into ok select count(*) = %d from t where mount = %d; "+
				"insert into ok select integrity_check = 'ok' from pragma_integrity_check", n, i))
		})
	}

	random := rand.New(rand.NewPCG(*crashSeed, 0))
	var pauses, volumePauses []time.Duration
	for round := 0; round < *takeoverKills && !t.Failed(); round++ {
		time.Sleep(time.Duration(random.IntN(400)) * time.Millisecond)
		_, err := deleted.WriteString("x")
		noError(t, err)
		began := time.Now()
		for i, pid := range pids {
			noError(t, syscall.Kill(pid, syscall.SIGKILL))
			pids[i] = daemonOf(c, locks[i], pid)
		}
		noError(t, unix.Statx(int(held.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_SIZE, new(unix.Statx_t)))
		pauses = append(pauses, time.Since(began))
		_, err = probe.ReadAt(aligned, 0)
		noError(t, err)
		volumePauses = append(volumePauses, time.Since(began))
		must(t, volume.dir, "dd", "if=/dev/zero", "of=synced", "count=1", "conv=fsync")
		if round%10 == 5 {
			if r := c.Run("reload", "--data", t.TempDir()); !strings.Contains(r.Stderr, c.Root) || !strings.Contains(r.Stderr, "was not reloaded") {
				t.Errorf("no warning of the mounts of another data directory: %v", r)
			}
			if r := c.Run("reload"); r.Code != 0 || strings.Contains(r.Stderr, "warning: "+c.Root) {
				t.Fatal(r)
			}
			for i, pid := range pids {
				pids[i] = daemonOf(c, locks[i], pid)
			}
		}
	}
	w.stopped.Store(true)
	w.wg.Wait()
	for what, times := range map[string][]time.Duration{"mount": pauses, "volume": volumePauses} {
		slices.Sort(times)
		t.Logf("seed %d: %d kills; the %s answered again after %v at the median, %v at most",
			*crashSeed, len(times), what, times[len(times)/2], slices.Max(times))
	}

	if try(b, "flock", "--nonblock", "lock", "true") == nil || read(t, b+"/lock") != "unsynced" || sessionOf(c, a) != session {
		t.Error("the lock, the data or the session was lost")
	}
	if n, _ := deleted.ReadAt(make([]byte, 1000), 0); n != min(len(pauses), 1000) {
		t.Errorf("the deleted file has %d bytes", n)
	}
	noError(t, errors.Join(held.Close(), deleted.Close(), probe.Close()))
	must(t, b, "flock", "--timeout", "60", "lock", "true")
	volume.do("detach")
	volume.fsck()
	c.Do("umount", a)
	c.Do("fsck")
}

func sessionOf(c *cluster.Cluster, dir string) uint64 {
	for _, m := range c.Status().Mounts {
		if m.Dir == dir {
			return m.Session
		}
	}
	return 0
}

func TestTakeover(t *testing.T) {
	needTakeover(t)
	c := start(t, 1)
	a, b := c.Mount("demo", "a"), c.Mount("demo", "b")
	pid := pidOf(t, c, a)
	lock := lockOf(t, pid)
	kill := func() {
		noError(t, syscall.Kill(pid, syscall.SIGKILL))
		pid = daemonOf(c, lock, pid)
	}
	t.Run("the kernel's caches stay coherent", func(t *testing.T) {
		must(t, b, "sh", "-c", "mkdir dir && echo old >dir/file && touch dir/removed")
		must(t, a, "sh", "-c", "cat dir/file dir/removed && ! stat dir/added")
		checkListing := cacheListing(t, a, b)
		kill()
		must(t, b, "sh", "-c", "echo new >dir/file && rm dir/removed && touch dir/added")
		must(t, a, "sh", "-c", "grep new dir/file && ! stat dir/removed && stat dir/added")
		checkListing(func() {})
	})
	t.Run("the keeper is replaced", func(t *testing.T) {
		old := keeperOf(c, pid)
		noError(t, syscall.Kill(old, syscall.SIGKILL))
		c.Gone(old)
		keeperOf(c, pid)
		c.Do("reload") // which the daemon answers only after it has given everything to the new one
		pid = daemonOf(c, lock, pid)
		must(t, a, "grep", "new", "dir/file")
	})
	t.Run("an upgrade that fails", func(t *testing.T) {
		broken := t.TempDir() + "/broken"
		noError(t, os.WriteFile(broken, []byte("#!/bin/sh\nexit 1\n"), 0o755))
		err := daemon.FilesAt(strings.TrimSuffix(lock, "lock")).Restart(t.Context(), broken)
		if err == nil || !strings.Contains(err.Error(), "previous program is serving") {
			t.Errorf("got %v", err)
		}
		pid = daemonOf(c, lock, pid)
		must(t, a, "grep", "new", "dir/file")
	})
	t.Run("during an outage", func(t *testing.T) {
		write(t, a+"/outage", "acknowledged")
		restart := c.Kill(c.Leader())
		kill()
		restart()
		if got := read(t, b+"/outage"); got != "acknowledged" {
			t.Errorf("read %q", got)
		}
	})
	t.Run("after a lazy unmount", func(t *testing.T) {
		file, err := os.Create(a + "/lazy")
		noError(t, err)
		c.Do("umount", "--lazy", a)
		keeper := keeperOf(c, pid)
		c.Eventually("the daemon moves aside", func() bool { _, held, _ := lockfile.Held(lock); return !held })
		lock = lockOf(t, pid)
		kill()
		_, err = file.WriteString("last")
		noError(t, errors.Join(err, file.Close()))
		c.Gone(keeper)
		if got := read(t, b+"/lazy"); got != "last" {
			t.Errorf("read %q", got)
		}
	})
	t.Run("umount --force does not wait for the servers", func(t *testing.T) {
		pid = pidOf(t, c, b)
		lock = lockOf(t, pid)
		c.Kill(c.Leader())
		kill()
		c.Do("umount", "--force", b)
		if slices.Contains(cluster.Mounts(c.Root), b) {
			t.Error("it is still mounted")
		}
	})
}

// cacheListing makes the kernel cache a listing and a symlink of the mount reader, and keeps the
// directory open. The function that it returns changes both through the mount writer without
// changing the directory's mtime, calls between, and checks that reader shows the changes.
func cacheListing(t *testing.T, reader, writer string) (check func(between func())) {
	t.Helper()
	must(t, writer, "sh", "-ec", "mkdir listed; touch listed/old; ln -s old listed/link; touch -d @1 listed")
	path := reader + "/listed"
	must(t, reader, "sh", "-ec", "stat listed; stat listed") // the second read of a writer's directory gets a lease
	dir, err := os.Open(path)
	noError(t, err)
	wantListing := func(file string) {
		t.Helper()
		_, seekErr := dir.Seek(0, io.SeekStart)
		names, listErr := dir.Readdirnames(0)
		target, linkErr := os.Readlink(path + "/link")
		noError(t, errors.Join(seekErr, listErr, linkErr))
		slices.Sort(names)
		wantText(t, "the names and the link's target", strings.Join(append(names, target), " "), "link "+file+" "+file)
	}
	wantListing("old")
	return func(between func()) {
		t.Helper()
		defer dir.Close()
		must(t, writer, "sh", "-ec", "mv listed/old listed/new; ln -sfn new listed/link; touch -d @1 listed")
		between()
		wantListing("new")
	}
}

// keepsConnections reports whether a mount's FUSE connection can outlive its daemon here.
func keepsConnections() bool {
	var uts unix.Utsname
	var major, minor int
	unix.Uname(&uts)
	fmt.Sscanf(unix.ByteSliceToString(uts.Release[:]), "%d.%d", &major, &minor)
	return major > 6 || major == 6 && minor >= 9
}

func needTakeover(t *testing.T) {
	cluster.Need(t)
	need.Linux(t, 6, 9) // TestRemount covers older kernels
}

package attach

import (
	"context"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/daemon/lockfile"
	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

func TestFailedAttachLeavesNothing(t *testing.T) {
	for _, mode := range []string{"keyless", "keyed"} {
		t.Run(mode, func(t *testing.T) {
			f := newFixture(t)
			if mode == "keyed" {
				f.host.KeylessArgs = nil
			}
			for _, step := range []struct{ program, script, want string }{
				{"losetup.fails", "", "no free device"},
				{"mkfs.ext4", `dd if=/dev/urandom of="${@: -1}" bs=64k count=1 conv=fsync; echo "half done"; exit 1`, "half done"},
				{"mount", "exit 32", "cannot mount"},
			} {
				restore := f.replace(step.program, step.script)
				f.wantError(f.try(Request{Dir: f.dir}), errs.IO, step.want)
				f.wantNothingLeft()
				restore()
			}
			f.mount()
			f.detach(Clean, "")
			f.examine(`e2fsck -fn "$0"`)
			f.wantNothingLeft()
		})
	}
}

// The daemon's child must get errors rather than wait, and the next attach must start over.
func TestDaemonDiesInMkfs(t *testing.T) {
	f := newFixture(t)
	restore := f.replace("mkfs.ext4", `exec >/dev/null 2>&1
dd if=/dev/urandom of="${@: -1}" bs=1M count=2 conv=fsync
kill -9 $PPID
while dd if="${@: -1}" iflag=direct count=1; do :; done
touch "$0.done"`)
	f.wantError(f.try(Request{Dir: f.dir}), errs.Other, "exited during startup")
	f.eventually("the end of mkfs", func() bool { _, err := os.Stat(f.root + "/bin/mkfs.ext4.done"); return err == nil })
	f.wantNothingLeft()
	restore()
	f.mount()
	f.write("text")
	f.detach(Clean, "")
	f.examine(`e2fsck -fn "$0"`)
}

// stall starts an attach that stays in mkfs.ext4 until resume is called.
func (f *fixture) stall(ctx context.Context) (a Attachment, result chan error, resume func()) {
	f.Helper()
	resume = f.replace("mkfs.ext4", `touch "$0.runs"; while [ -e "$0" ]; do sleep 0.05; done; exit 1`)
	result = make(chan error, 1)
	go func() {
		_, err := f.host.Attach(ctx, Request{Ref: disk, Dir: f.dir})
		result <- err
	}()
	f.eventually("mkfs", func() bool { return os.Remove(f.root+"/bin/mkfs.ext4.runs") == nil })
	a, err := f.host.Get(disk)
	f.check(err)
	return a, result, resume
}

func TestCanceledAttachLeavesNothing(t *testing.T) {
	f := newFixture(t)
	ctx, cancel := context.WithCancel(f.ctx)
	defer cancel()
	_, result, resume := f.stall(ctx)
	defer resume()
	f.wantState(volumes.Attaching, "")
	cancel()
	f.wantError(<-result, errs.Timeout, "interrupted")
	f.wantNothingLeft()
}

// The keeper of a daemon that died while it started holds the lock a moment longer, so the
// daemon seems to be alive.
func TestKeeperOutlivesFailedAttach(t *testing.T) {
	for name, next := range map[string]func(*fixture){
		"attach":  func(f *fixture) { f.mount(); f.detach(Clean, "") },
		"detach":  func(f *fixture) { f.detach(Clean, "had died") },
		"inspect": func(f *fixture) { f.wantState(volumes.Failed, "has died"); f.detach(Clean, "had died") },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.host.KeylessArgs = nil // otherwise Attach waits for the keeper, and cleans up
			a, result, resume := f.stall(f.ctx)
			f.signal(-a.Group, syscall.SIGSTOP)
			f.signal(a.Pid, syscall.SIGKILL)
			f.wantError(<-result, errs.Other, "exited during startup")
			resume()
			// The keeper goes on once somebody has tried to reach the daemon.
			l, err := ctl.Socket(f.host.file(disk, ".sock"), 0o600)
			f.check(err)
			defer l.Close()
			go func() {
				conn, err := l.Accept()
				l.Close()
				if err == nil {
					conn.Close()
				}
				syscall.Kill(-a.Group, syscall.SIGCONT)
			}()
			next(f)
			f.wantNothingLeft()
		})
	}
}

// A daemon that has failed in order leaves no attachment, but its keeper may be slow to end.
func TestAttachWaitsForASlowKeeper(t *testing.T) {
	f := newFixture(t)
	f.check(os.Mkdir(f.host.Dir, 0o700))
	lock, err := lockfile.Try(f.host.file(disk, ".lock"))
	f.check(err)
	f.wantError(f.tryDetach(), errs.NotExist, "is not attached")
	time.AfterFunc(lockWait*3/2, func() { lock.Close() })
	f.attach(Request{})
}

func TestBadRequests(t *testing.T) {
	f := newFixture(t)
	_, err := f.host.Attach(f.ctx, Request{Ref: volumes.Ref{Workspace: "w", Name: "../disk"}})
	f.wantError(err, errs.Invalid, "invalid name")
	if _, err := os.Stat(f.host.Dir); err == nil {
		t.Error("an invalid request has made the data directory")
	}
	missing := volumes.Ref{Workspace: "w", Name: "missing"}
	_, err = f.host.Attach(f.ctx, Request{Ref: missing})
	f.wantError(err, errs.NotExist, "not found")
	f.wantNothingLeft()
	f.check(f.host.Forget(missing))
	f.check(os.Remove(f.host.Dir))
}

// A mistake in a request must not cost the present holder its volume.
func TestBadTargetFencesNobody(t *testing.T) {
	f := newFixture(t)
	a := f.mount()
	l, err := net.Listen("unix", f.root+"/taken")
	f.check(err)
	defer l.Close()
	for _, host := range []*fixture{f.on("second"), f} {
		host.wantError(host.try(Request{Dir: f.dir + "2"}), errs.Busy, "already attached to "+f.dir)
		host.wantError(host.try(Request{Steal: true, Dir: f.root}), errs.NotEmpty, "is not empty")
		host.wantError(host.try(Request{Steal: true, Dir: "/proc"}), errs.Busy, "already a mount point")
		host.wantError(host.try(Request{Steal: true, Dir: f.root + "/key"}), errs.IO, "not a directory")
		host.wantError(host.try(Request{Steal: true, Socket: f.root + "/key"}), errs.Exist, "is in use")
		host.wantError(host.try(Request{Steal: true, Socket: f.root + "/taken"}), errs.Exist, "is in use")
		if again := f.mount(); again != a {
			t.Fatalf("the attachment %+v has become %+v", a, again)
		}
	}
	f.write("kept")
	if f.attach(Request{Steal: true, Dir: f.dir}).Token == a.Token {
		t.Error("a steal has kept the holder")
	}
	f.wantFile("kept")
}

func TestRawDataIsNeverFormatted(t *testing.T) {
	f := newFixture(t)
	f.sh(`echo data >"$0"`, f.attach(Request{}).Device)
	f.detach(Clean, "")
	f.wantError(f.try(Request{Dir: f.dir}), errs.IO, "cannot mount")
	f.wantError(f.try(Request{Dir: f.dir, Tenant: "sandbox:web"}), errs.Refused, "raw block device")
	f.wantNothingLeft()
	if got := f.examine(`head -c 4 "$0"`); got != "data" {
		t.Errorf("the volume begins with %q", got)
	}
}

// After a recovery, the record may have missed the attach that made the filesystem.
func TestUsedFilesystemIsNeverFormatted(t *testing.T) {
	f := newFixture(t)
	f.sh(`mkfs.ext4 -q "$0" 8M; debugfs -w -R "ssv mtime now" "$0"`, f.root+"/image")
	image, err := os.ReadFile(f.root + "/image")
	f.check(err)
	d, err := f.catalog.Open(f.ctx, disk, volumes.OpenOptions{})
	f.check(err)
	f.check(d.Write(f.ctx, image[:4096], 0))
	f.check(d.Close(f.ctx))
	f.wantError(f.try(Request{Dir: f.dir}), errs.Refused, "the volume has data")
	f.wantNothingLeft()
	f.examine(`cmp -n 4096 "$0" ` + f.root + "/image")
}

package attach

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/volumes"
)

func TestDeadDaemon(t *testing.T) {
	f := newFixture(t)
	a := f.mount()
	f.store("first")
	f.crash(a)
	f.wantState(volumes.Failed, "has died")
	f.wantError(f.host.Check(f.ctx, disk), errs.Unavailable, "")
	if all, err := f.host.List(); err != nil || len(all) != 1 || all[0].Pid != 0 {
		t.Errorf("list: %+v, %v", all, err)
	}
	other := f.on("second")
	other.wantError(other.try(Request{}), errs.Busy, "already attached to "+f.dir)

	a = f.mount() // an attach alone recovers
	f.wantFile("first")
	f.store("second")
	f.crash(a)
	f.host.Catalog = nil
	f.detach(Clean, "had died")
	if f.status().Holder == nil || f.host.Present(a) {
		t.Fatal("a detach without the servers must remove the mount, and cannot release the volume")
	}
	f.host.Catalog = f.catalog
	f.detach(Clean, "had died")
	f.wantNothingLeft()
	other.mount()
	other.wantFile("second")
	other.detach(Clean, "")
	f.examine(`e2fsck -fn "$0"`)
}

func TestPausedDaemon(t *testing.T) {
	f := newFixture(t)
	a := f.mount()
	f.signal(a.Pid, syscall.SIGSTOP)
	defer f.signal(a.Pid, syscall.SIGCONT)
	f.eventually("the pause of all threads", func() bool {
		return f.sh(`cut -d' ' -f3 /proc/$0/task/*/stat | sort -u`, strconv.Itoa(a.Pid)) == "T\n"
	})
	ctx, cancel := context.WithTimeout(f.ctx, 50*time.Millisecond)
	defer cancel()
	if got := f.host.Inspect(ctx, a); got.State != volumes.Unknown {
		t.Errorf("the volume is %+v", got)
	}
}

func TestSuccessorKeepsTheMount(t *testing.T) {
	f := newFixture(t)
	a := f.mount()
	f.write("not synced")
	f.signal(a.Pid, syscall.SIGKILL)
	f.sh(`sync "$0/file"`, f.dir)
	f.wantError(f.host.Restart(f.ctx, disk, "/bin/false"), errs.Other, "the previous program is serving again")
	if now := f.mount(); now.Pid == a.Pid || now.Token != a.Token || now.Device != a.Device {
		t.Errorf("%+v was followed by %+v", a, now)
	}
	f.detach(Clean, "")
	f.wantNothingLeft()
	f.mount()
	f.wantFile("not synced")
}

func TestExportReplacesTheSocketOfADeadDaemon(t *testing.T) {
	f := newFixture(t)
	r := Request{Socket: f.root + "/new/nbd"}
	f.crash(f.attach(r))
	f.attach(r)
	client, err := net.Dial("unix", r.Socket)
	f.check(err)
	defer client.Close()
	greeting := make([]byte, 8)
	if _, err := client.Read(greeting); err != nil || string(greeting) != "NBDMAGIC" {
		t.Fatalf("read %q, %v", greeting, err)
	}
	f.detach(Clean, "")
	f.wantNothingLeft()
	f.check(os.Remove(filepath.Dir(r.Socket)))
}

func (f *fixture) awaitEIO(file *os.File) {
	f.Helper()
	f.eventually("errors instead of cached data", func() bool {
		_, err := file.ReadAt(make([]byte, 1), 0)
		return errors.Is(err, syscall.EIO)
	})
}

func TestStolenVolume(t *testing.T) {
	f := newFixture(t)
	f.mount()
	f.store("flushed")
	cached, thief := f.open(f.dir+"/file"), f.on("second")
	thief.attach(Request{Dir: thief.dir, Steal: true})
	f.wantError(f.try(Request{Dir: f.dir}), errs.IO, "taken over")
	if _, err := shell(`echo late >"$0/new" && sync "$0/new"`, f.dir); err == nil {
		t.Error("the fenced holder could write and sync")
	}
	f.awaitEIO(cached)
	f.wantState(volumes.Failed, "taken over")
	f.detach(Clean, "taken over") // although a file is open
	f.wantError(f.try(Request{Dir: f.dir}), errs.Busy, "already attached to "+thief.dir)
	thief.wantFile("flushed")
	thief.store("the thief's")
	thief.detach(Clean, "")
	cached.Close()
	f.wantNothingLeft()
}

func TestDeletedVolume(t *testing.T) {
	f := newFixture(t)
	device := f.open(f.attach(Request{}).Device)
	_, err := device.ReadAt(make([]byte, 1), 0)
	f.check(err)
	_, err = f.catalog.Delete(f.ctx, disk, true)
	f.check(err)
	f.awaitEIO(device)
	device.Close()
	f.detach(Clean, "deleted")
	f.wantError(f.tryDetach(), errs.NotExist, "is not attached")
}

func TestFilesystemError(t *testing.T) {
	f := newFixture(t)
	a := f.mount()
	f.wantState(volumes.Attached, "")
	f.check(os.WriteFile("/sys/fs/ext4/"+filepath.Base(a.Device)+"/trigger_fs_error", []byte("test"), 0))
	f.eventually("the report", func() bool { return strings.Contains(f.status().Holder.Failure, "ext4 has") })
	f.wantError(f.try(Request{Dir: f.dir}), errs.IO, "has failed")
	f.detach(Clean, "")
	f.mount()
	if f.status().Holder.Failure != "" {
		t.Error("the error that the superblock remembers counts as a new one")
	}
}

// A snapshot that cannot freeze says so, and leaves the filesystem usable.
func TestFailedFreeze(t *testing.T) {
	f := newFixture(t)
	f.mount()
	snapshot := func(name string, want volumes.Consistency) {
		t.Helper()
		if s, err := f.catalog.Snapshot(f.ctx, disk, name); err != nil || s.Consistency != want {
			t.Fatalf("got %+v, %v; want %s", s, err, want)
		}
		f.store(name)
	}
	snapshot("frozen", volumes.TakenFrozen)
	f.replace("fsfreeze", "exit 1")
	snapshot("refused", volumes.TakenLive)
	f.detach(Clean, "")
}

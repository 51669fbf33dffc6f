package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/internal/testing/need"
	"agentdrive/volumes/attach"
)

// testVolume runs the volume commands on one volume, as one host.
type testVolume struct {
	t     *testing.T
	c     *cluster.Cluster
	name  string
	dir   string   // a mount point for it
	flags []string // of every command
}

func newVolume(t *testing.T, c *cluster.Cluster, name, size string) *testVolume {
	v := &testVolume{t: t, c: c, name: name, dir: c.Root + "/m/" + name}
	v.do("create", "--size", size)
	t.Cleanup(func() { v.run("detach", "--force") })
	return v
}

// elsewhere is the same volume through another data directory.
func (v *testVolume) elsewhere() *testVolume {
	other := *v
	other.dir += "-elsewhere"
	other.flags = []string{"--data", v.c.Root + "/elsewhere", "--servers", v.c.Server(cluster.Meta, 1).Address, "--key", v.c.Data + "/cluster.key"}
	v.t.Cleanup(func() { other.run("detach", "--force") })
	return &other
}

func (v *testVolume) run(command string, args ...string) cluster.Result {
	return v.c.Run(append(append([]string{"volume", command, v.name}, args...), v.flags...)...)
}

func (v *testVolume) do(command string, args ...string) string {
	v.t.Helper()
	r := v.run(command, args...)
	if r.Code != 0 {
		v.t.Fatal(r)
	}
	return r.Stdout
}

func (v *testVolume) fails(message, command string, args ...string) {
	v.t.Helper()
	if r := v.run(command, args...); r.Code == 0 || !strings.Contains(r.Stderr, message) {
		v.t.Errorf("want a failure with %q: %v", message, r)
	}
}

func (v *testVolume) attach(args ...string) (a attach.Attachment) {
	v.t.Helper()
	check(v.t, json.Unmarshal([]byte(v.do("attach", append(args, "--json")...)), &a))
	return a
}

func (v *testVolume) used() uint64 {
	var info struct{ Used uint64 }
	check(v.t, json.Unmarshal([]byte(v.do("get", "--json")), &info))
	return info.Used
}

// fsck checks the filesystem of a detached volume.
func (v *testVolume) fsck() {
	v.t.Helper()
	v.examine("e2fsck", "-fn")
}

// examine runs a program on the blocks of a detached volume.
func (v *testVolume) examine(command ...string) string {
	v.t.Helper()
	defer v.do("detach")
	return must(v.t, "/", append(command, v.attach("--raw", "--read-only").Device)...)
}

func (v *testVolume) store(name, text string) {
	write(v.t, v.dir+"/"+name, text)
	must(v.t, v.dir, "sync", name, ".")
}

// crashAfterFlush kills the process group of a busy volume's daemon, and returns what it has
// just stored in the file "last".
func (v *testVolume) crashAfterFlush(group int) (last string) {
	for range 10 {
		last = time.Now().String()
		v.store("last", last)
	}
	for _, pid := range cluster.Processes(v.c.Root) {
		if g, _ := syscall.Getpgid(pid); g == group {
			v.c.KillWithHolder(pid)
			return last
		}
	}
	v.t.Fatal("the volume has no daemon")
	return ""
}

func (v *testVolume) expect(name, text string) {
	v.t.Helper()
	if got := read(v.t, v.dir+"/"+name); got != text {
		v.t.Errorf("%s holds %.40q, want %.40q", name, got, text)
	}
}

func TestVolumes(t *testing.T) {
	cluster.Need(t, "mkfs.ext4", "nbdcopy", "qemu-io", "qemu-img", "setfattr", "setfacl")
	need.Loop(t)
	c := cluster.Start(t, cluster.Options{Bin: binary})
	for _, tt := range []struct {
		name string
		run  func(*testing.T, *testVolume)
	}{
		{"lifecycle", volumeLifecycle}, {"space", volumeSpace}, {"steal", volumeSteal},
		{"credential", volumeCredential}, {"health", volumeHealth},
		{"own-filesystem", volumeOwnFilesystem}, {"template", volumeTemplate},
		{"snapshots", volumeSnapshots}, {"thaw", volumeThaws},
		{"raw", volumeRaw}, {"nbd", volumeNBD}, {"down", volumeDown},
	} {
		t.Run(tt.name, func(t *testing.T) { tt.run(t, newVolume(t, c, tt.name, "64MiB")) })
	}
	if left := must(t, "/", "losetup", "--list"); strings.Contains(left, c.Root) {
		t.Errorf("loop devices are left:\n%s", left)
	}
}

func volumeLifecycle(t *testing.T, v *testVolume) {
	v.fails("already exists", "create", "--size", "1g")
	v.fails("cannot shrink", "resize", "--size", "32MiB")
	v.fails("not empty", "attach", v.c.Root)
	if first, again := v.attach(v.dir), v.attach(v.dir); first != again {
		t.Errorf("a repeated attach gave %+v, then %+v", first, again)
	}
	write(t, v.dir+"/file", "not synced")
	v.fails("attached to "+v.dir, "attach", v.dir+"2")
	v.elsewhere().fails("attached to "+v.dir, "attach", v.dir+"2")
	v.fails("attached to "+v.dir, "delete")
	open, err := os.Open(v.dir + "/file")
	check(t, err)
	v.fails("in use", "detach")
	open.Close()
	v.do("detach")
	v.fsck()

	v.attach(v.dir, "--read-only")
	v.expect("file", "not synced")
	if err := os.Remove(v.dir + "/file"); !errors.Is(err, syscall.EROFS) {
		t.Errorf("changing a read-only volume: %v", err)
	}
	v.do("detach")
	if drives := v.c.Status().Drives; len(drives) != 0 {
		t.Errorf("the volume shows as a drive: %v", drives)
	}
	v.do("delete")
	v.fails("not found", "get")
}

func volumeSpace(t *testing.T, v *testVolume) {
	device := v.attach(v.dir).Device
	large := make([]byte, 80<<20)
	if err := os.WriteFile(v.dir+"/large", large, 0o644); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("overfilling the volume: %v", err)
	}
	resize := v.run("resize", "--size", "256MiB")
	if size := must(t, "/", "blockdev", "--getsize64", device); size != fmt.Sprintln(256<<20) {
		t.Errorf("the device has %s bytes after %v", size, resize)
	}
	if strings.Contains(resize.Stderr, "CAP_SYS_RESOURCE") {
		v.do("detach")
		v.attach(v.dir)
	} else if resize.Code != 0 {
		t.Fatal(resize)
	}
	v.store("large", string(large))
	v.c.Eventually("80 MiB in use", func() bool { return v.used() >= 80<<20 }) // the write log does not count
	must(t, v.dir, "sh", "-c", "rm large && sync -f .")
	v.c.Eventually("space freed by discard", func() bool { return v.used() < 16<<20 })
	v.do("detach")
	v.fsck()
}

func volumeSteal(t *testing.T, v *testVolume) {
	pid := v.attach(v.dir).Pid
	v.store("file", "flushed")
	check(t, syscall.Kill(pid, syscall.SIGSTOP))
	thief := v.elsewhere()
	thief.attach(thief.dir, "--steal")
	check(t, syscall.Kill(pid, syscall.SIGCONT))
	if try(v.dir, "sh", "-c", "echo late >file && sync file") == nil {
		t.Error("the fenced holder could write and sync")
	}
	v.fails("may be lost", "detach")
	v.fails("attached to "+thief.dir, "attach", v.dir)
	thief.expect("file", "flushed")
	thief.do("detach")
	v.fsck()
}

func volumeRaw(t *testing.T, v *testVolume) {
	device := strings.TrimSpace(v.do("attach", "--raw"))
	if dio := must(t, "/", "losetup", "--noheadings", "--output", "DIO", device); strings.TrimSpace(dio) != "1" {
		t.Errorf("direct I/O is %q", dio)
	}
	must(t, "/", "qemu-io", "-f", "raw", "-c", "write -P 7 0 2M", "-c", "write -z 1M 4k", device)
	v.do("detach")
	must(t, "/", "qemu-io", "-rf", "raw", "-c", "read -P 7 0 1M", "-c", "read -P 0 1M 4k", v.attach("--raw", "--read-only").Device)
	v.do("detach")
}

func volumeNBD(t *testing.T, v *testVolume) {
	root := v.c.Root
	uri := "nbd+unix:///?socket=" + root + "/nbd"
	serve := func(flags ...string) int {
		pid := v.c.Spawn("nbd", append([]string{"volume", "serve", v.name, "--data", v.c.Data, "--nbd", "unix:" + root + "/nbd"}, flags...)...)
		v.c.Eventually("NBD export", func() bool { return try(root, "nbdinfo", "--size", uri) == nil })
		return pid
	}
	must(t, root, "sh", "-c", "head -c 24M /dev/urandom >image && truncate -s 64M image")
	v.fails("is in use", "serve", "--nbd", "unix:image")
	pid := serve()
	for _, feature := range []string{"flush", "fua", "trim", "zero"} {
		must(t, root, "nbdinfo", "--can", feature, uri)
	}
	must(t, root, "nbdcopy", "--flush", "image", uri)
	for _, target := range []string{"image", uri} {
		must(t, root, "qemu-io", "-f", "raw", "-d", "unmap", "-c", "discard 4M 16M", "-c", "write -z 1000 70000", "-c", "write -f -P 9 40M 12345", target)
	}
	var data int // the first line is the total of data, the second that of holes
	totals := must(t, root, "nbdinfo", "--map", "--totals", uri)
	if _, err := fmt.Sscan(totals, &data); err != nil || data < 7<<20 || data > 9<<20 {
		t.Errorf("8 MiB are stored, but the export reports:\n%s", totals)
	}
	if used := v.used(); used > 9<<20 {
		t.Errorf("%d bytes used after the discard", used)
	}
	check(t, syscall.Kill(pid, syscall.SIGKILL))
	v.c.Gone(pid)

	pid = serve("--read-only")
	must(t, root, "qemu-img", "compare", "-f", "raw", "-F", "raw", "image", uri)
	must(t, root, "nbdinfo", "--is", "read-only", uri)
	stop(t, v.c, pid)
	v.do("delete")
}

// down flushes a volume even while a file on it is open.
func volumeDown(t *testing.T, v *testVolume) {
	v.attach(v.dir)
	write(t, v.dir+"/file", "not synced")
	open, err := os.Open(v.dir + "/file")
	check(t, err)
	v.c.Do("down")
	open.Close()
	v.c.Up()
	v.attach(v.dir)
	v.expect("file", "not synced")
}

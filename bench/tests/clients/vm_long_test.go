//go:build long

package clients

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
	"agentdrive/controlplane/node"
	"agentdrive/controlplane/platform"
	"agentdrive/internal/errs"
	"agentdrive/internal/rpc"
	"agentdrive/internal/trust"
	"agentdrive/volumes"
)

func TestVMEgress(t *testing.T) {
	newEdge(t, append(vmFlags(t), "--hibernate-after", "2s")...).egress(t)
}

func TestVMAgents(t *testing.T) { agentsAndFunctions(t, newVMCluster(t)) }

func TestVMJobs(t *testing.T) {
	jobCommandsWith(t, newVMCluster(t), func(t *testing.T, c *cluster.Cluster) {
		do(t, c, "drive", "create", "errands")
		refuses(t, c, "this host has no overlays", "run", "job", "script", "--data", `{"tasks": [{}], "env": {"SCRIPT": "true", "AGENTDRIVE_OVERLAY": "errands=/app"}}`)
	})
}

func TestVMNewVolumes(t *testing.T) { newVolumes(t, newVMCluster(t)) }

func TestVMSavedWithoutLoss(t *testing.T) { savedWithoutLoss(t, newVMCluster(t)) }

func TestVMPrivileges(t *testing.T) {
	c := newVMCluster(t)
	privileges(t, c)
	do(t, c, "sandbox", "create", "nested", "--nested", "--memory", "256", "--drive", "privileges=/drive")
	wantOutput(t, c, "nested", "setpriv --reuid 1000 unshare --map-root-user --pid --fork --mount-proc sh -c 'echo $$; ls /drive/passwd'", "1 /drive/passwd")
}

// vmHost looks at the virtual machines of a cluster from outside.
type vmHost struct {
	*cluster.Cluster
	t *testing.T
}

func (h vmHost) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h vmHost) ids() (ids []string) {
	entries, err := os.ReadDir(filepath.Join(h.Data, "sandboxes", "sandboxes"))
	h.must(err)
	for _, e := range entries {
		ids = append(ids, e.Name())
	}
	return ids
}

// processes returns /proc/PID/status of each process in the cgroup of a sandbox.
func (h vmHost) processes() (all []string) {
	for _, id := range h.ids() {
		for _, root := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/pids"} {
			pids, _ := os.ReadFile(filepath.Join(root, "agentdrive", id, "cgroup.procs"))
			for pid := range strings.FieldsSeq(string(pids)) {
				status, _ := os.ReadFile("/proc/" + pid + "/status")
				all = append(all, string(status))
			}
		}
	}
	return all
}

func (h vmHost) awaitHibernation() {
	h.Eventually("all machines to hibernate", func() bool { return len(h.processes()) == 0 })
}

func (h vmHost) memories() node.StateStore {
	key, err := trust.Load(filepath.Join(h.Data, "cluster.key"))
	h.must(err)
	catalog, err := volumes.NewCatalog(volumes.Config{Servers: []string{h.Leader().Address}, Network: rpc.TCP{}, Key: key})
	h.must(err)
	h.t.Cleanup(func() { catalog.Close() })
	return platform.StateStore(catalog)
}

func TestVMSharesDrives(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "2s", "--hibernate-after", "off")
	h := vmHost{c, t}
	c.Do("drive", "create", "shared")
	c.Do("drive", "create", "inner")
	c.Do("sandbox", "create", "one", "--memory", "256", "--drive", "shared/a/b=/work", "--drive", "inner=/work/inner", "--storage", "256MiB")
	c.Do("sandbox", "create", "two", "--memory", "128", "--drive", "shared/a/b=/work")
	if n := strings.Count(strings.Join(h.processes(), ""), "Name:\tqemu"); n != 2 {
		t.Errorf("%d QEMUs are in the sandboxes' cgroups", n)
	}
	for _, status := range h.processes() {
		if strings.Contains(status, "Uid:\t0\t") || !strings.Contains(status, "CapBnd:\t0000000000000000") || !strings.Contains(status, "Seccomp:\t2") {
			t.Errorf("not confined:\n%s", status)
		}
	}

	const appendLines = `touch /work/$HOSTNAME; until test -e /work/one -a -e /work/two; do sleep 0.1; done; for i in $(seq 100); do echo $HOSTNAME$i >>/work/log; done`
	other := make(chan cluster.Result, 1)
	go func() { other <- c.Run("sandbox", "exec", "one", appendLines) }()
	c.Do("sandbox", "exec", "two", appendLines)
	if r := <-other; r.Code != 0 {
		t.Fatal(r)
	}
	wantOutput(t, c, "one", "sort -u /work/log | wc -l; mountpoint /work/inner", "200 /work/inner is a mountpoint")

	// A guest gets the events of another guest's changes.
	c.Do("sandbox", "exec", "one", `setsid node -e 'fs.watch("/work", console.log); console.log("ready")' </dev/null >/events 2>&1 & echo $! >/watcher
		until test -s /events; do sleep 0.2; done`)
	c.Do("sandbox", "exec", "two", "cd /work; echo more >>one; mkdir made; mv made moved; rm two")
	c.Eventually("the events of each change", func() bool {
		events := c.Do("sandbox", "exec", "one", "cat /events")
		return !slices.ContainsFunc([]string{"change one", "rename made", "rename moved", "rename two"}, func(e string) bool { return !strings.Contains(events, e) })
	})
	c.Do("sandbox", "exec", "one", "kill $(cat /watcher)")

	// The holder of a lock stays awake while the other enters standby.
	c.Do("sandbox", "exec", "one", "exec 3</work/log; flock 3; (until test -e /unlock; do date >/work/tick; sleep 0.2; done) >/dev/null 2>&1 &")
	wantOutput(t, c, "two", "flock -n /work/log true || echo locked", "locked")
	refuses(t, c, "locked or deleted files", "sandbox", "fork", "one", "copy")
	api := bl{t: t, env: read[map[string]string](t, c, "env")}
	c.Eventually("standby", func() bool {
		var box struct{ State string }
		api.ask("GET", api.env["BL_API_URL"]+"/sandboxes/two", "", &box)
		return box.State == "STANDBY"
	})
	wantOutput(t, c, "two", "flock -n /work/log true || echo locked", "locked")

	// Drives do not depend on the control plane.
	tick, plane := c.Mount("shared", "host")+"/a/b/tick", c.Status().ControlPlane.Pid
	h.must(syscall.Kill(plane, syscall.SIGSTOP))
	h.must(os.Remove(tick))
	c.Eventually("a write of the guest", func() bool { _, err := os.Stat(tick); return err == nil })
	h.must(syscall.Kill(plane, syscall.SIGKILL))
	c.Gone(plane)
	http.DefaultClient.CloseIdleConnections()
	c.Do("sandbox", "exec", "one", "touch /unlock")
	c.Do("sandbox", "exec", "two", "flock /work/log true")

	// A fork shares the drives of its source unless asked otherwise.
	c.Do("sandbox", "exec", "one", "echo root >/own; echo inner >/work/inner/f")
	c.Do("sandbox", "fork", "one", "copy")
	wantOutput(t, c, "copy", "cat /own; echo copy >>/work/inner/f", "root")
	wantOutput(t, c, "one", "cat /work/inner/f", "inner copy")

	// The token of a read-only mount cannot create its path.
	api.ask("POST", api.env["BL_RUN_URL"]+"/default/sandboxes/two/drives/mount", `{"driveName":"shared","drivePath":"/new","mountPath":"/ro","readOnly":true}`, nil)
	wantOutput(t, c, "two", "touch /ro/x 2>&1 | grep -c Read-only", "1")
	refuses(t, c, "nosuchuser", "sandbox", "create", "bad", "--memory", "128", "--env", "BL_SANDBOX_USER=nosuchuser")
}

func TestVMKeepsMemoryThatItCannotLoad(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "1s", "--hibernate-after", "1s")
	h := vmHost{c, t}
	c.Do("volume", "create", "disk", "--size", "64MiB")
	c.Do("sandbox", "create", "box", "--memory", "128", "--volume", "disk=/data")
	c.Do("sandbox", "exec", "box", "echo kept | tee /tmp/f >/data/f")
	h.awaitHibernation()
	id, store := h.ids()[0], h.memories()
	var memory bytes.Buffer
	load := func(r io.Reader) error { _, err := memory.ReadFrom(r); return err }
	h.must(store.Read(t.Context(), id, load))
	replace := func(data []byte) {
		size, err := store.Write(t.Context(), id, func(w io.Writer) error { _, err := w.Write(data); return err })
		h.must(err)
		t.Logf("%d MiB of memory take %d MiB", len(data)>>20, size>>20)
	}
	header, stream, _ := strings.Cut(memory.String(), "\n")
	refusedWith := func(header, stream, why string) {
		t.Helper()
		replace([]byte(header + "\n" + stream))
		refuses(t, c, why, "sandbox", "exec", "box", "true")
	}
	refusedWith(header, strings.Replace(stream, "pc-q35-7.2", "pc-q35-0.0", 1), "Machine type received is")
	refusedWith(strings.Replace(header, "pc-q35-7.2", "pc-q35-0.0", 1), stream, "unsupported machine type")
	refusedWith(strings.Replace(header, `"avx2":false`, `"avx2":true`, 1), stream, "needs a processor with avx2")
	// QEMU loads any registers. Without an interrupt table, the guest's first interrupt or fault is a triple
	// fault. A bad instruction pointer is not enough: Linux may kill only the task that was running.
	const interruptTable = "\xff\xff\xfe\x00\x00\x00\x00\x00" + "\x00\x00\x0f\xff" // Linux's base and limit
	cpu := strings.LastIndex(stream, "\x03cpu\x00\x00\x00\x00\x00\x00\x00\x0c")
	registers := strings.Replace(stream[cpu:], interruptTable, strings.Repeat("\x00", len(interruptTable)), 1)
	if registers == stream[cpu:] {
		t.Fatal("the saved processor has no interrupt table")
	}
	refusedWith(header, stream[:cpu]+registers, "the guest does not continue")
	// Earlier releases saved neither the machine type nor the processor.
	replace([]byte(regexp.MustCompile(`"Machine":"[^"]*",|"Processor":.*?}},`).ReplaceAllString(header, "") + "\n" + stream))
	wantOutput(t, c, "box", "cat /tmp/f /data/f", "kept kept")

	h.awaitHibernation()
	c.Do("down")
	c.Do("up", "--detach", "--no-controlplane")
	refuses(t, c, "reserved for sandbox:box", "volume", "attach", "disk", "m/disk")
	c.Do("volume", "attach", "disk", "m/disk", "--steal")
	h.must(os.Remove(filepath.Join(c.Root, "m/disk/f")))
	c.Do("down")
	c.Do("up", "--detach", "--no-controlplane=false")
	refuses(t, c, "volumes has changed", "sandbox", "exec", "box", "true")
	c.Do("sandbox", "delete", "box")
	if err := h.memories().Read(t.Context(), id, load); !errs.Is(err, errs.NotExist) {
		t.Errorf("the memory of a deleted sandbox: %v", err)
	}
}

// Debian's standard kernel has modules for what is built into its cloud kernel.
func TestVMWithTheStandardKernel(t *testing.T) {
	flags, kernel := vmFlags(t), guestKernel(t, "standard-kernel")
	flags[slices.Index(flags, "--vm-kernel")+1] = kernel
	c := startVMCluster(t, append(flags, "--standby-after", "off"))
	c.Do("volume", "create", "disk", "--size", "64MiB")
	c.Do("sandbox", "create", "box", "--memory", "128", "--volume", "disk=/data")
	wantOutput(t, c, "box", "uname -r | grep -c cloud; grep -c '/data ext4' /proc/mounts", "0 1")

	t.Log("the host corrects the clock of a guest that stays awake")
	c.Do("sandbox", "exec", "box", "date -s 2001-01-01")
	c.Eventually("the guest's clock", func() bool { return !strings.Contains(c.Do("sandbox", "exec", "box", "date"), "2001") })

	t.Log("doctor boots the kernel as a sandbox does")
	if r := c.Run("doctor"); !strings.Contains(r.Stdout, "boots under emulation") {
		t.Error(r)
	}
	broken := t.TempDir()
	const withoutChecksums = `cp -al "$1/../." "$2" || cp -a "$1/../." "$2"; find "$2" -name 'crc32c_generic.ko*' -delete`
	if out, err := exec.Command("sh", "-ec", withoutChecksums, "sh", filepath.Dir(kernel), broken).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if r := c.Run("doctor", "--vm-kernel", broken+"/boot/"+filepath.Base(kernel)); !strings.Contains(r.Stdout, "no guest boots with") {
		t.Error(r)
	}
}

func TestVMReservesItsVolumeWhileHibernated(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "2s", "--hibernate-after", "1s")
	awaitDetach := func() {
		c.Eventually("the volume's daemon to end", func() bool { return strings.Contains(c.Do("volume", "list"), "reserved for sandbox:box") })
	}
	c.Do("volume", "create", "disk", "--size", "64MiB")
	c.Do("sandbox", "create", "box", "--memory", "128", "--volume", "disk=/data")
	c.Do("sandbox", "exec", "box", "echo kept | tee /dev/shm/f >/data/f")
	awaitDetach()
	c.Do("volume", "snapshot", "disk", "asleep")
	for _, command := range []string{"attach disk m/disk", "delete disk", "rollback disk --at asleep"} {
		refuses(t, c, "reserved for sandbox:box", strings.Fields("volume "+command)...)
	}
	c.Do("sandbox", "snapshot", "box", "old")
	wantOutput(t, c, "box", "cat /dev/shm/f /data/f; rm /data/f", "kept kept")
	awaitDetach()
	c.Do("sandbox", "restore", "box@old")
	wantOutput(t, c, "box", "cat /dev/shm/f /data/f", "kept kept")
	awaitDetach()
	c.Do("sandbox", "delete", "box")
	c.Do("volume", "delete", "disk")
}

// The writer keeps its file open, so replacing the mount would not help it.
func TestVMWakesAfterAKeyRotation(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "2s", "--hibernate-after", "1s")
	c.Do("drive", "create", "work")
	c.Do("volume", "create", "disk", "--size", "64MiB")
	c.Do("sandbox", "create", "box", "--memory", "128", "--drive", "work=/work", "--volume", "disk=/data")
	c.Do("sandbox", "exec", "box", "mkfifo /dev/shm/in; setsid sh -c 'cat /dev/shm/in; sync /proc/self/fd/1; echo >/dev/shm/done' </dev/null >/work/f 2>/dev/null &")
	c.Eventually("hibernation", func() bool { return strings.Contains(c.Do("volume", "list"), "reserved for sandbox:box") })
	c.Do("cluster", "rotate-key")
	c.Do("cluster", "rotate-key", "--finish")
	wantOutput(t, c, "box", "echo kept >/dev/shm/in; until [ -e /dev/shm/done ]; do sleep 1; done; cat /work/f", "kept")
}

func TestVMHibernatesWithoutItsRootVolume(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "2s", "--hibernate-after", "1s")
	c.Do("sandbox", "create", "box", "--memory", "128", "--storage", "64MiB")
	c.Do("sandbox", "exec", "box", "echo kept | tee /dev/shm/f >/f")
	workspace := "tmp-" + vmHost{c, t}.ids()[0]
	c.Eventually("the volume to be detached", func() bool {
		return !strings.Contains(c.Do("volume", "get", node.RootVolume, "--workspace", workspace), "sandbox:box")
	})
	wantOutput(t, c, "box", "cat /dev/shm/f /f", "kept kept")

	t.Log("the runtime changes, and changes back")
	restart := func(warning string, flags ...string) {
		c.Do("down")
		if r := c.Run(append([]string{"up", "--detach"}, flags...)...); r.Code != 0 || !strings.Contains(r.Stderr, warning) {
			t.Fatalf("want the warning %q: %v", warning, r)
		}
	}
	c.Do("sandbox", "fork", "box", "stored")
	c.Do("sandbox", "archive", "stored")
	restart("--hibernate-after has no effect", "--sandbox-runtime", "runc", "--hibernate-after", "1m")
	refuses(t, c, "--sandbox-runtime vm", "sandbox", "exec", "box", "true")
	refuses(t, c, "--sandbox-runtime vm", "sandbox", "unarchive", "stored")
	restart("existing sandboxes", "--sandbox-runtime", "vm")
	wantOutput(t, c, "box", "cat /dev/shm/f /f", "kept kept")
}

func TestVMKeepsItsFilesThroughMaintenance(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "off")
	h := vmHost{c, t}
	c.Do("drive", "create", "work")
	c.Do("sandbox", "create", "box", "--memory", "128", "--drive", "work=/work")
	c.Do("sandbox", "exec", "box", "echo kept | tee /f >/work/f")
	c.Do("sandbox", "snapshot", "box", "old")

	t.Log("down finds no control plane")
	plane, supervisor := c.Status().ControlPlane.Pid, read[struct{ Pid int }](t, c, "up", "--detach").Pid
	if supervisor <= 1 {
		t.Fatal("up names no process")
	}
	h.must(syscall.Kill(supervisor, syscall.SIGKILL))
	c.Gone(supervisor)
	c.Gone(plane)
	refuses(t, c, "would lose their memory", "down")
	c.Up()
	wantOutput(t, c, "box", "cat /f /work/f", "kept kept")

	t.Log("the cluster key is rotated")
	c.Do("down")
	key := filepath.Join(c.Data, "cluster.key")
	c.Do("key", key+".new", "--replaces", key)
	h.must(os.Rename(key+".new", key))
	c.Up()
	const look = "cat /f; cat /work/f 2>&1 | grep -c 'not connected'"
	wantOutput(t, c, "box", look, "kept 1")
	c.Do("down")
	c.Up()
	wantOutput(t, c, "box", look, "kept 1")
	c.Do("sandbox", "delete", "box")
	c.Do("sandbox", "fork", "box@old", "copy")
	wantOutput(t, c, "copy", look, "kept 1")
}

// counter has its number only in memory, and never reopens its files.
const counter = `import itertools, os, socket, time
files = [open(name, "w", buffering=1) for name in ("/work/count", "/data/count")]
for n in itertools.count():
    line = f"{n} {socket.gethostname()} {os.urandom(8).hex()}\n"
    for f in files: f.write(line)
    time.sleep(0.1)`

// wantCounting checks that a sandbox adds to an unbroken count on its drive and its
// volume. It returns the lines that the host reads on that drive.
func (h vmHost) wantCounting(sandbox, drive string) []string {
	h.t.Helper()
	before := time.Now().Unix()
	out := h.Do("sandbox", "exec", sandbox, `n=$(($(wc -l </data/count) + 5)); until test $(wc -l </data/count) -ge $n; do sleep 0.1; done; date +%s; cat /data/count`)
	date, onVolume, _ := strings.Cut(out, "\n")
	if clock, _ := strconv.ParseInt(date, 10, 64); clock < before-1 || clock > time.Now().Unix()+1 {
		h.t.Errorf("%s has the time %d at %d", sandbox, clock, before)
	}
	dir := h.Mount(drive, drive)
	defer h.Do("umount", dir)
	if onDrive, err := os.ReadFile(dir + "/count"); !bytes.HasPrefix(onDrive, []byte(onVolume)) {
		h.t.Fatalf("%s: %v\non the drive:\n%s\non the volume:\n%s", sandbox, err, onDrive, onVolume)
	}
	lines := strings.Split(strings.TrimSpace(onVolume), "\n")
	for n, line := range lines {
		if !strings.HasPrefix(line, fmt.Sprint(n, " ")) || n == len(lines)-1 && strings.Fields(line)[1] != sandbox {
			h.t.Fatalf("%s: line %d is %q", sandbox, n, line)
		}
	}
	return lines
}

func TestVMSleepsAndForks(t *testing.T) {
	c := newVMCluster(t, "--standby-after", "3s", "--hibernate-after", "1s")
	h := vmHost{c, t}
	c.Do("drive", "create", "work")
	c.Do("volume", "create", "data", "--size", "64MiB")
	c.Do("sandbox", "create", "first", "--memory", "256", "--drive", "work=/work", "--volume", "data=/data")
	c.Do("sandbox", "exec", "first", "setsid python3 -c '"+counter+"' >/log 2>&1 & until test -s /data/count; do sleep 0.1; done")
	h.awaitHibernation()
	c.Do("down")
	c.Up()
	h.wantCounting("first", "work")

	t.Log("down saves a sandbox that is awake")
	c.Do("down")
	c.Up()
	h.wantCounting("first", "work")

	t.Log("all processes of the host are killed")
	h.awaitHibernation()
	for _, pid := range cluster.Processes(c.Root) {
		_ = syscall.Kill(pid, syscall.SIGSTOP) // so that no keeper replaces its daemon
	}
	for _, pid := range cluster.Processes(c.Root) {
		_ = syscall.Kill(pid, syscall.SIGKILL)
		c.Gone(pid)
	}
	c.Up()
	h.wantCounting("first", "work")

	t.Log("two forks of one snapshot continue on their own drives")
	c.Do("sandbox", "snapshot", "first", "split", "--drives")
	for _, name := range []string{"second", "third"} {
		c.Do("sandbox", "fork", "first@split", name, "--drives")
	}
	seen := map[string]bool{}
	for name, drive := range map[string]string{"first": "work", "second": "work-second", "third": "work-third"} {
		wantOutput(t, c, name, "echo $BL_NAME; cat /etc/hostname", name+" "+name)
		own := []string{c.Do("sandbox", "exec", name, "echo $BL_CLIENT_CREDENTIALS")}
		for _, line := range h.wantCounting(name, drive) {
			if fields := strings.Fields(line); fields[1] == name {
				own = append(own, fields[2])
			} else if fields[1] != "first" {
				t.Errorf("%s has the line %q", drive, line)
			}
		}
		for _, secret := range own {
			if seen[secret] {
				t.Errorf("%s shares %s with another sandbox", name, secret)
			}
			seen[secret] = true
		}
	}

	t.Log("a restore, an archive, and a fork without its source")
	c.Do("sandbox", "exec", "first", "touch /later /data/later /work/later")
	c.Do("sandbox", "restore", "first", "--at", "split")
	wantOutput(t, c, "first", "ls / /data /work | grep -c later; true", "0")
	h.wantCounting("first", "work")
	c.Do("sandbox", "delete", "first")
	c.Do("sandbox", "archive", "second")
	c.Do("sandbox", "unarchive", "second")
	h.wantCounting("second", "work-second")
	h.wantCounting("third", "work-third")
	c.Do("fsck")
}

func TestVMImagesShareBases(t *testing.T) {
	newBuildSite(t, `"disk": "256MiB"`, vmFlags(t)...).shareBases(t)
}

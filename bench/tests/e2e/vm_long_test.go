//go:build long

package e2e

import (
	"bufio"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/bench/cluster"
)

func TestAdvertise(t *testing.T) {
	cluster.Need(t)
	c := cluster.New(t, cluster.Options{Bin: binary})
	ports, key := freePorts(t, 3), filepath.Join(c.Root, "key")
	c.Do("key", key)
	server := func(role, listen, advertise string, flags ...string) int {
		return c.Spawn(role, append([]string{role, "--data", filepath.Join(c.Root, role), "--id", "1", "--key", key, "--peers", ports[0],
			"--listen", strings.Replace(listen, "127.0.0.1", "0.0.0.0", 1), "--advertise", advertise}, flags...)...)
	}
	remote := []string{"--servers", ports[0], "--key", key}
	server("metaserver", ports[0], ports[0], "--copies", "1")
	wrong := server("chunkserver", ports[1], ports[2])
	c.Do(append([]string{"drive", "create", "demo"}, remote...)...)
	r := c.Run(append([]string{"mount", "demo", "m/a"}, remote...)...)
	wantFailure(t, r, "no chunk server is reachable")
	wantFailure(t, r, ports[2])

	stop(t, c, wrong)
	server("chunkserver", ports[1], ports[1])
	file := filepath.Join(c.Mount("demo", "a", remote...), "file")
	write(t, file, strings.Repeat("x", 1<<20))
	if len(read(t, filepath.Join(c.Mount("demo", "b", remote...), "file"))) != 1<<20 {
		t.Error("the file is short")
	}
	wantFailure(t, c.Run("metaserver", "--id", "1", "--listen", ports[2], "--advertise", ports[1], "--peers", "1="+ports[2]), "--peers lists this server as")
	wantFailure(t, c.Run("chunkserver", "--id", "2", "--listen", ports[2], "--advertise", "0.0.0.0:7002"), "others can dial")
}

const guestInit = `#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
depmod
for module in virtio_pci virtio_net virtio_blk fuse vsock_loopback; do modprobe $module; done
ip link set lo up; ip link set eth0 up; ip address add 10.0.2.15/24 dev eth0
exec </dev/ttyS1 >/dev/ttyS1 2>&1
stty raw -echo
echo exit=0
# Not in process 1, where the SIGCHLD of an orphan makes read drop the start of a line.
(while read -r line; do eval "$line" </dev/null; echo "exit=$?"; done)
poweroff -f
`

const buildInitramfs = `
mkdir -p root/bin root/proc root/sys root/dev root/tmp root/mnt
cp "$(command -v busybox)" "$1" root/bin
ln -s agentdrive root/bin/mount.agentdrive
cp "$3" root/token
printf %s "$4" >root/init
chmod +x root/init
(cd "$2" && find lib/modules -name 'virtio*.ko' -o -name '*failover.ko' -o -name '*vsock*.ko' -o -name fuse.ko | xargs cp --parents -t "$OLDPWD/root")
cp "$2"/boot/vmlinuz-* vmlinuz
cd root && find . | busybox cpio -o -H newc >../initramfs
`

// guest is a QEMU process with a shell on its second serial port.
type guest struct {
	t            *testing.T
	cmd          *exec.Cmd
	shell, qmp   net.Conn
	lines, reply *bufio.Reader
}

const guestLimit = 5 * time.Minute // for one command under emulation

// bootGuest has no VM generation ID, so restored copies share their random numbers.
func bootGuest(t *testing.T, c *cluster.Cluster, name, disk string, args ...string) *guest {
	base := filepath.Join(c.Root, name)
	g := &guest{t: t, cmd: exec.Command("qemu-system-x86_64", append([]string{
		"-accel", "tcg", "-machine", "q35", "-cpu", "qemu64,-cx16", "-m", "640", "-nodefaults", "-display", "none", "-no-reboot",
		"-kernel", "vmlinuz", "-initrd", "initramfs", "-append", "console=ttyS0 quiet panic=-1",
		"-serial", "file:" + base + ".log", "-serial", "unix:" + base + ".tty,server=on", "-qmp", "unix:" + base + ".qmp,server=on,wait=off",
		"-nic", "user,model=virtio-net-pci", "-drive", "if=virtio,format=raw,file=" + disk,
	}, args...)...)}
	g.cmd.Dir, g.cmd.Stderr, g.cmd.SysProcAttr = c.Root, os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	noError(t, g.cmd.Start())
	t.Cleanup(g.kill)
	dial := func(path string) (conn net.Conn, r *bufio.Reader) {
		c.Eventually(path, func() bool {
			conn, _ = net.Dial("unix", path)
			return conn != nil
		})
		t.Cleanup(func() { conn.Close() })
		return conn, bufio.NewReader(conn)
	}
	g.shell, g.lines = dial(base + ".tty")
	g.qmp, g.reply = dial(base + ".qmp")
	g.monitor("qmp_capabilities", "{}")
	return g
}

func (g *guest) kill() {
	g.cmd.Process.Kill()
	g.cmd.Wait()
}

// monitor runs a QMP command and returns its result.
func (g *guest) monitor(command, arguments string) string {
	g.t.Helper()
	g.qmp.SetDeadline(time.Now().Add(guestLimit))
	fmt.Fprintf(g.qmp, `{"execute": %q, "arguments": %s}`+"\n", command, arguments)
	for {
		var message struct{ Return, Error json.RawMessage }
		line, err := g.reply.ReadBytes('\n')
		if err != nil || json.Unmarshal(line, &message) != nil || message.Error != nil {
			g.t.Fatalf("%s: %s %v", command, line, err)
		}
		if message.Return != nil {
			return string(message.Return)
		}
	}
}

func (g *guest) begin(line string) { fmt.Fprintln(g.shell, line) }

// end returns the output of the command, which must succeed.
func (g *guest) end() (out string) {
	g.t.Helper()
	g.shell.SetDeadline(time.Now().Add(guestLimit))
	for {
		line, err := g.lines.ReadString('\n')
		switch before, code, done := strings.Cut(line, "exit="); {
		case done && code == "0\n":
			return strings.TrimSpace(out + before)
		case done || err != nil:
			g.t.Fatalf("guest: %s%s %v", out, line, err)
		}
		out += line
	}
}

func (g *guest) run(line string) string {
	g.t.Helper()
	g.begin(line)
	return g.end()
}

func (g *guest) expect(line, want string) {
	g.t.Helper()
	if got := g.run(line); got != want {
		g.t.Errorf("%s: %q, want %q", line, got, want)
	}
}

func checksum(text string) string { return fmt.Sprintf("%x  -", sha256.Sum256([]byte(text))) }

func TestVirtualMachine(t *testing.T) {
	cluster.Need(t, "qemu-system-x86_64", "busybox", "mkfs.ext4")
	c := start(t, 3)
	host := c.Mount("demo", "host") + "/vm"
	kernel, err := filepath.Abs("../../../bin/tools/guest-kernel")
	noError(t, err)
	must(t, c.Root, "sh", "-ec", buildInitramfs, "sh", binary, kernel, tokenFile(t, c, "/vm"), guestInit)
	listen, nbd := freePorts(t, 1)[0], filepath.Join(c.Root, "nbd.sock")
	startProxy(c, listen)
	c.Do("volume", "create", "disk", "--size", "512MiB")
	c.Do("volume", "attach", "disk", "m/disk")
	c.Do("volume", "detach", "disk")
	server := c.Spawn("nbd", "volume", "serve", "disk", "--data", c.Data, "--nbd", "unix:"+nbd)
	c.Eventually("the NBD socket", func() bool { _, err := os.Stat(nbd); return err == nil })

	g := bootGuest(t, c, "guest", "nbd+unix:///?socket="+nbd)
	g.end()
	t.Log("kernel", g.run("uname -r"))
	options := "proxy=" + strings.Replace(listen, "127.0.0.1", "10.0.2.2", 1) + ",token-file=/token"
	g.run("mount.agentdrive demo/vm /mnt/a -o " + options + " && mount.agentdrive demo/vm /mnt/q -o " + options)
	g.run("tail -n 20 -f /var/lib/agentdrive/client/logs/*.log >/dev/console &") // shown if the test fails

	t.Log("files are shared with the host")
	text := strings.Repeat("from the host\n", 400_000)
	write(t, host+"/host", text)
	g.expect("sha256sum </mnt/a/host", checksum(text))
	sum := g.run("dd if=/dev/urandom of=/tmp/guest bs=1M count=5 2>/dev/null && cp /tmp/guest /mnt/a && sha256sum </tmp/guest")
	if checksum(read(t, host+"/guest")) != sum {
		t.Error("the host reads other data than the guest wrote")
	}
	write(t, host+"/host", "changed")
	g.expect("cat /mnt/a/host", "changed")

	t.Log("a daemon is killed on a kernel that cannot resend requests")
	t.Log(g.run(`agentdrive doctor | grep RESEND`))
	daemon := g.run(`for p in $(pidof agentdrive); do xargs -0 </proc/$p/cmdline | grep -q '^[^ ]* mount .*/mnt/a$' && echo $p; done; true`)
	g.run(`exec 3>/mnt/a/crash && echo buffered >&3 && kill -9 ` + daemon)
	g.run(`until grep -qs buffered /mnt/a/crash; do sleep 0.1; done; ! echo lost >&3`)
	g.run(`exec 3>&-; echo remounted >>/mnt/a/crash`)
	if got := read(t, host+"/crash"); got != "buffered\nremounted\n" {
		t.Errorf("the host reads %q", got)
	}

	t.Log("a volume is the disk, for a cluster in the guest that is mounted over loopback vsock")
	g.run("mkdir /disk && mount -t ext4 /dev/vda /disk && cp /mnt/a/guest /disk")
	g.run(`(set -e; export AGENTDRIVE_DATA=/disk/cluster; agentdrive up --detach --no-controlplane --timeout 4m; agentdrive drive create inner; ` +
		`agentdrive token create inner >/inner.token; agentdrive proxy --listen vsock:7000 2>/tmp/proxy.log & ` +
		`agentdrive mount inner /mnt/v --proxy vsock:1:7000 --token-file /inner.token; cp /disk/guest /mnt/v; agentdrive umount /mnt/v; kill $!; wait $!; ` +
		`agentdrive mount inner /mnt/v; cmp /disk/guest /mnt/v/guest; agentdrive down)`)
	g.run("until umount /disk; do sleep 1; done")

	t.Log("a pause outlasts the sessions")
	g.run("exec 3>/mnt/q/open && echo before >&3 && agentdrive quiesce /mnt/q 3>&- && echo durable >/mnt/a/paused && sync /mnt/a/paused && cat /mnt/a/host")
	g.monitor("stop", "{}")
	write(t, host+"/host", "changed in the pause") // waits until /mnt/a is evicted
	write(t, host+"/paused", read(t, host+"/paused")+"host\n")
	g.monitor("cont", "{}")
	g.run("agentdrive resume && echo after >&3 && exec 3>&-")
	g.run("until grep -q pause /mnt/a/host; do sleep 0.1; done; echo guest >>/mnt/a/paused")
	g.expect("cat /mnt/q/host /mnt/q/open /mnt/q/paused", "changed in the pausebefore\nafter\ndurable\nhost\nguest")

	t.Log("a snapshot is restored twice")
	g.run("agentdrive quiesce /mnt/q && mkdir /mnt/a/copies && echo >/mnt/a/copies/first")
	g.monitor("stop", "{}")
	g.monitor("migrate-set-parameters", `{"max-bandwidth": 10000000000}`)
	g.monitor("migrate", `{"uri": "exec:cat >snapshot"}`)
	c.Eventually("the snapshot", func() bool { return strings.Contains(g.monitor("query-migrate", "{}"), "completed") })
	g.kill()
	copies := map[string]*guest{}
	for _, name := range []string{"one", "two"} {
		must(t, c.Root, "truncate", "-s", "512M", name+".disk")
		copies[name] = bootGuest(t, c, name, name+".disk", "-incoming", "exec:cat snapshot")
	}
	for _, g := range copies {
		c.Eventually("the restore", func() bool { return strings.Contains(g.monitor("query-status", "{}"), "paused") })
	}
	for name, g := range copies {
		g.monitor("cont", "{}")
		// The copy that loses the session of /mnt/a gets errors first. Whatever succeeds must be intact.
		g.begin(fmt.Sprintf(`put() { yes $1 | head -c 200000 | dd of=$2/copies/$1 bs=200000 conv=fsync 2>/dev/null; }; `+
			`for i in 1 2 3 4 5; do until put %[1]s-a$i /mnt/a; do echo retry; sleep 0.1; done; done; agentdrive resume && put %[1]s-q /mnt/q`, name))
	}
	for name, g := range copies {
		t.Logf("copy %s: %q", name, g.end())
		t.Logf("copy %s: %s", name, g.run("grep -h -e 'another copy' -e 'msg=.session' /var/lib/agentdrive/client/logs/*.log"))
	}
	for name := range copies {
		for _, suffix := range []string{"a1", "a2", "a3", "a4", "a5", "q"} {
			file := name + "-" + suffix
			if got := read(t, host+"/copies/"+file); got != strings.Repeat(file+"\n", 200000)[:200000] {
				t.Errorf("%s has %d bytes that begin with %.20q", file, len(got), got)
			}
		}
	}

	stop(t, c, server)
	c.Do("volume", "attach", "disk", "m/disk")
	if checksum(read(t, filepath.Join(c.Root, "m/disk/guest"))) != sum {
		t.Error("the volume has other data than the guest wrote")
	}
	c.Do("volume", "detach", "disk")
	c.Do("fsck")
}

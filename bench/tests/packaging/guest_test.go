//go:build long

package packaging

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// guestLimit bounds one script, a boot or a shutdown under emulation.
const guestLimit = 15 * time.Minute

// guestShellUnit runs the test's scripts, which arrive on the second serial port as lines of base64.
// It starts and stops when a login would, so a shutdown ends its processes as it ends an operator's.
const guestShellUnit = `[Unit]
After=systemd-user-sessions.service

[Service]
User=root
WorkingDirectory=/root
ExecStart=bash /root/shell
`

const guestShell = `exec <>/dev/ttyS1 >&0 2>&0
stty raw -echo
echo exit=0
while read -r script; do
  bash -exo pipefail -c "$(echo "$script" | base64 -d)" </dev/null >/run/output 2>&1
  code=$?
  cat /run/output
  echo "exit=$code"
done
`

// makeGuestDisks makes a root disk from the tree $1, with the other arguments in /root, and an empty second disk.
const makeGuestDisks = `
mkfs.ext4 -q -d "$1" root.img 6G; mkfs.ext4 -q -L data data.img 12G
cp "$1"/boot/vmlinuz-* vmlinuz; cp "$1"/boot/initrd.img-* initrd
shift
{
  echo "write shell.service /etc/systemd/system/shell.service"
  for file in shell "$@"; do echo "write $file /root/${file##*/}"; done
} | debugfs -w -f - root.img
`

// guest is Debian 13 with systemd and cgroup v2, emulated by QEMU. It has no network device.
type guest struct {
	t      *testing.T
	dir    string
	qemu   *exec.Cmd
	serial net.Conn
	output *bufio.Reader
}

// newGuest boots a guest that has these files in /root.
func newGuest(t *testing.T, files ...string) *guest {
	tree, err := filepath.Abs("../../../bin/tools/debian-13") // from `make test-vm`
	noError(t, err)
	g := &guest{t: t, dir: t.TempDir()}
	noError(t, os.WriteFile(g.dir+"/shell.service", []byte(guestShellUnit), 0o644))
	noError(t, os.WriteFile(g.dir+"/shell", []byte(guestShell), 0o644))
	mustRun(t, g.dir, nil, append([]string{"sh", "-ec", makeGuestDisks, "sh", tree + "/"}, files...)...)
	t.Cleanup(func() {
		g.cutPower()
		if t.Failed() {
			t.Log(g.console())
		}
	})
	g.boot()
	return g
}

// boot returns when the guest accepts logins.
func (g *guest) boot() {
	g.t.Helper()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	noError(g.t, err)
	defer listener.Close()
	g.qemu = exec.Command("qemu-system-x86_64", "-accel", "tcg", "-smp", "2", "-m", "3072", "-nodefaults", "-display", "none", "-no-reboot",
		"-kernel", "vmlinuz", "-initrd", "initrd",
		"-append", "root=/dev/vda rw console=ttyS0 quiet panic=-1 mitigations=off systemd.wants=shell.service systemd.journald.forward_to_console=1 systemd.mask=serial-getty@ttyS0.service",
		"-drive", "if=virtio,format=raw,file=root.img", "-drive", "if=virtio,format=raw,file=data.img",
		"-serial", "file:console", "-serial", "tcp:"+listener.Addr().String())
	g.qemu.Dir, g.qemu.Stderr = g.dir, os.Stderr
	g.qemu.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	noError(g.t, g.qemu.Start())
	listener.SetDeadline(time.Now().Add(guestLimit))
	g.serial, err = listener.Accept()
	noError(g.t, err)
	g.output = bufio.NewReader(g.serial)
	g.await("boot")
}

// run runs a script, which must succeed.
func (g *guest) run(name, script string) {
	g.t.Helper()
	g.send(script)
	g.await(name)
}

func (g *guest) send(script string) {
	fmt.Fprintln(g.serial, base64.StdEncoding.EncodeToString([]byte(script)))
}

func (g *guest) await(name string) {
	g.t.Helper()
	start := time.Now()
	g.serial.SetDeadline(start.Add(guestLimit))
	var output strings.Builder
	for {
		line, err := g.output.ReadString('\n')
		output.WriteString(line)
		_, code, done := strings.Cut(line, "exit=")
		if done && code == "0\n" {
			g.t.Logf("%s: %v", name, time.Since(start).Round(time.Second))
			return
		}
		if done || err != nil {
			g.t.Fatalf("%s has failed (%v):\n%s", name, err, &output)
		}
	}
}

// shutDown returns what the system has logged meanwhile.
func (g *guest) shutDown() string {
	g.t.Helper()
	before := g.console()
	g.send("systemctl reboot")
	g.serial.SetDeadline(time.Now().Add(guestLimit))
	_, err := g.output.WriteTo(io.Discard) // until QEMU exits
	noError(g.t, err)
	g.cutPower()
	return strings.TrimPrefix(g.console(), before)
}

// console returns the log of the current boot.
func (g *guest) console() string {
	log, err := os.ReadFile(g.dir + "/console")
	noError(g.t, err)
	return string(log)
}

func (g *guest) cutPower() {
	if g.serial != nil {
		g.serial.Close()
	}
	if g.qemu != nil && g.qemu.Process != nil {
		g.qemu.Process.Kill()
		g.qemu.Wait()
	}
}

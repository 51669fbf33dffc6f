package vminit

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"unsafe"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/fuseclient/mounter"
	"agentdrive/fuseclient/nsmount"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

// Arguments after Command with which the first process starts its children.
const (
	enterStage  = "enter"
	helperStage = "mount-helper"
)

// machine is the state of the guest. The host sends one operation at a time.
type machine struct {
	boot    Boot
	server  *os.Process
	exited  chan struct{} // closed when the server has ended and everything is flushed
	volumes []volume      // the writable ones
	drives  mounter.Client
	rotated bool // the cluster has another key than the mount daemon trusts
	adopted bool // the server has yet to read its new environment
}

// Run powers the machine off when the sandbox server ends.
func Run(args []string) error {
	switch _, err := os.Stat(ModulesDir); {
	case len(args) == 1 && args[0] == helperStage:
		return nsmount.Help(os.Stdin, os.Stdout)
	case os.Getpid() != 1 || err != nil:
		return errs.E(Command, errs.Usage, "this internal command runs only in the virtual machine of a sandbox", nil)
	case len(args) == 1 && args[0] == enterStage:
		return enter()
	}
	run := serve
	if len(args) == 1 && args[0] == Probe {
		run = probe
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	_ = unix.IoctlSetInt(1, unix.TCSBRK, 1) // waits for the console
	return unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
}

// inOrder stops at the first step that fails.
func inOrder(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func startSystem() error {
	return inOrder(rawConsole, loadModules, func() error { return mountAll(systemMounts) }, startNetwork)
}

func probe() error {
	if err := startSystem(); err != nil {
		return err
	}
	m := &machine{boot: Boot{MemoryMiB: 64}}
	if _, err := os.Stat(volumeDevice(0)); err == nil {
		m.boot.Volumes = []node.VolumeMount{{Name: Probe, MountPath: "/"}}
	}
	if err := m.mountDisks(); err != nil {
		return err
	}
	_, err := fmt.Println(ProbePassed)
	return err
}

func serve() error {
	if err := startSystem(); err != nil {
		return err
	}
	l, err := net.Listen("tcp", Control)
	if err != nil {
		return err
	}
	m := &machine{exited: make(chan struct{}), drives: mounter.Client{Dir: "/mounter"}}
	control := ctl.Serve(hostOnly{l}, m.answer)
	<-m.exited
	return control.Close()
}

// hostOnly keeps out the sandbox's own processes, which need not be root.
type hostOnly struct{ net.Listener }

func (l hostOnly) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil || conn.RemoteAddr().(*net.TCPAddr).IP.String() == node.VMHost {
			return conn, err
		}
		conn.Close()
	}
}

// rawConsole keeps carriage returns out of the output that the host parses.
func rawConsole() error {
	t, err := unix.IoctlGetTermios(1, unix.TCGETS)
	if err != nil {
		return err
	}
	t.Oflag &^= unix.OPOST
	return unix.IoctlSetTermios(1, unix.TCSETS, t)
}

func loadModules() error {
	files, err := filepath.Glob(ModulesDir + "/*")
	for _, file := range files {
		code, err := os.ReadFile(file)
		if err == nil {
			err = unix.InitModule(code, "")
		}
		if err := errors.Join(err, os.Remove(file)); err != nil {
			return fmt.Errorf("load %s: %w", file, err)
		}
	}
	return err
}

func startNetwork() error {
	lo, loErr := netlink.LinkByName("lo")
	eth, ethErr := netlink.LinkByName("eth0")
	address, err := netlink.ParseAddr(node.VMGuest + "/31")
	if err := cmp.Or(loErr, ethErr, err); err != nil {
		return err
	}
	return inOrder(
		func() error { return netlink.LinkSetUp(lo) },
		func() error { return netlink.AddrAdd(eth, address) },
		func() error { return netlink.LinkSetUp(eth) },
		func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(node.VMHost)}) },
		writing("/proc/sys/net/ipv4/ping_group_range", "0 2147483647"),
		writing("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0"))
}

// writing returns a step that writes a file.
func writing(file, text string) func() error {
	return func() error { return os.WriteFile(file, []byte(text), 0o600) }
}

func (m *machine) answer(ctx context.Context, op string, args json.RawMessage) (any, error) {
	var r Request
	var reply Reply
	err := json.Unmarshal(args, &r)
	if err == nil && (op == OpBoot || op == OpAdopt || op == OpDisown || op == OpThaw) {
		now := unix.NsecToTimeval(r.Now.UnixNano())
		err = errors.Join(unix.Settimeofday(&now), reseed(r.Seed), m.followKey(ctx, r.Boot.Cluster))
	}
	if err != nil {
		return nil, err
	}
	switch op {
	case OpPing:
	case OpBoot:
		err = m.start(r.Boot)
	case OpSignal:
		reply.Processes, err = m.signal(r.Signal)
	case OpGrow:
		err = m.grow(r.Sizes)
	case OpClock:
		err = correctClock(r.Now)
	case OpMetrics:
		reply.Metrics, err = m.drives.Metrics(ctx)
	case OpMount, OpUnmount, OpBlock:
		reply.Existed, err = m.changeMount(ctx, op, r.Mount)
	case OpRelease:
		err = errors.Join(m.drives.Release(ctx, sandboxID, m.server.Pid), m.eachVolume(volume.sync))
	case OpFreeze:
		if err = m.freeze(ctx, r.Force); err != nil { // the holder of a lock must go on even if the host does not
			err = errors.Join(err, m.thaw(context.WithoutCancel(ctx)))
		}
	case OpAdopt:
		err = m.adopt(ctx, r.Boot)
	case OpDisown:
		err = m.drives.Disown(ctx)
	case OpTokens:
		err = m.drives.ReplaceTokens(ctx, r.Tokens)
	case OpThaw:
		if len(r.Tokens) > 0 {
			_ = m.drives.ReplaceTokens(ctx, r.Tokens) // a mount whose old token is refused is replaced later
		}
		err = m.thaw(ctx)
	case OpHalt:
		_ = m.server.Kill() // it may have ended
		<-m.exited
	default:
		err = errs.E(Command, errs.Unsupported, "control operation "+op, nil)
	}
	return reply, err
}

// reseed makes the kernel's next random numbers depend on seed.
func reseed(seed []byte) error {
	random, err := os.Open("/dev/urandom")
	if err != nil {
		return err
	}
	defer random.Close()
	bits := binary.NativeEndian.AppendUint32(nil, uint32(8*len(seed)))
	info := append(binary.NativeEndian.AppendUint32(bits, uint32(len(seed))), seed...) // struct rand_pool_info
	if err := ioctl(random, unix.RNDADDENTROPY, unsafe.Pointer(&info[0])); err != nil {
		return err
	}
	return ioctl(random, unix.RNDRESEEDCRNG, nil)
}

func ioctl(f *os.File, request uintptr, arg unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(arg)); errno != 0 {
		return errno
	}
	return nil
}

package oci

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/sdkenv"
	"agentdrive/controlplane/node"
	"agentdrive/internal/errs"
)

// launch puts one sandbox together and starts it.
type launch struct {
	r      *Runtime
	spec   node.Spec
	image  node.Image
	slot   int
	lower  string // the image, mounted
	gvisor bool
	warm   bool // it is made for a pool

	gofer int      // see findGofer
	log   *os.File // output of the OCI runtime and the first process
	pid   int      // of the first process
	born  string
	upper upperHandle
}

func (l *launch) firstID() int { return firstID + l.slot*idsEach }

// run needs a thread of thread.Run.
func (l *launch) run(ctx context.Context) error {
	volumes, err := cloneVolumes(l.spec.Volumes)
	if err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	defer volumes.close()
	if err := l.r.lowers.enter(); err != nil {
		return errs.E("sandbox.start", errs.IO, "enter the images' namespace", err)
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return errs.E("sandbox.start", errs.IO, "new mount namespace", err)
	}
	unix.Umask(0o022) // of this thread only, since the unshare
	spaces, err := newNamespaces(l.firstID())
	if err != nil {
		return errNoNamespaces(err)
	}
	defer spaces.close()
	if err := l.connect(spaces); err != nil {
		return err
	}
	root, err := mountRoot(l.lower, spaces.user, l.firstID(), l.spec.MemoryMiB, volumes, func(upper string) error {
		return l.fillUpper(ctx, upper)
	})
	if err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	if err := l.writeHostFiles(root); err != nil {
		return errs.E("sandbox.start", errs.IO, "write /etc of the sandbox", err)
	}
	if l.log, err = os.OpenFile(filepath.Join(filepath.Dir(root), "log"), os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600); err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	config, err := l.config(root, spaces)
	if err != nil {
		return errs.E("sandbox.start", errs.Invalid, "", err)
	}
	if err := l.addEnvFile(config, filepath.Join(filepath.Dir(root), "env")); err != nil {
		return errs.E("sandbox.start", errs.IO, "write "+envDir, err)
	}
	if err := l.addTun(config, filepath.Join(filepath.Dir(root), "devices")); err != nil {
		return errs.E("sandbox.start", errs.IO, "make "+tunPath, err)
	}
	if err := volumes.addTo(config, filepath.Join(filepath.Dir(root), "volumes"), spaces.user); err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	// The configuration contains secrets, and runc needs it only to start.
	defer os.Remove(filepath.Join(l.r.path(l.spec.ID), "config.json"))
	if l.gvisor {
		return l.runsc(ctx, config, spaces)
	}
	return l.runc(ctx, config, spaces)
}

// connect gives the sandbox its network, with its rules in force.
func (l *launch) connect(spaces *namespaces) error {
	if p := l.r.cfg.podOf(l.spec.ID); p != nil {
		return p.enter(spaces)
	}
	if l.r.cfg.Network != nil {
		if err := l.r.cfg.Network.Attach(l.slot, spaces.net); err != nil {
			return err
		}
	}
	if l.spec.Egress != nil {
		if err := l.r.setEgress(l.spec.ID, l.slot, spaces.net, l.spec.Egress); err != nil {
			return err
		}
	}
	return nil
}

func (l *launch) runc(ctx context.Context, config *specs.Spec, spaces *namespaces) error {
	dir := l.r.path(l.spec.ID)
	listener, err := listen(spaces.net, dir)
	if err != nil {
		return errs.E("sandbox.start", errs.IO, "open its socket", err)
	}
	defer listener.Close()
	var moving sync.WaitGroup
	defer moving.Wait()
	moving.Go(func() { prepareCgroupMove(spaces.keeper.Process.Pid) })
	cmd := exec.CommandContext(ctx, l.r.runc, "--root", l.r.runcRoot(),
		"run", "--detach", "--bundle", dir, "--pid-file", filepath.Join(dir, "pid"), "--preserve-fds", "1", l.spec.ID)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=off") // runc is short-lived, and works in sequence
	cmd.ExtraFiles = []*os.File{listener}                      // ListenFD
	return l.start(cmd, config)
}

// start runs the OCI runtime and notes the sandbox's first process.
func (l *launch) start(cmd *exec.Cmd, config *specs.Spec) error {
	dir := l.r.path(l.spec.ID)
	text, err := json.Marshal(config)
	if err != nil {
		return errs.E("sandbox.start", errs.Invalid, "", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "config.json"), text, 0o600); err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	pidFile := filepath.Join(dir, "pid")
	cmd.Stdout, cmd.Stderr = l.log, l.log
	if err := cmd.Run(); err != nil {
		return errs.E("sandbox.start", errs.IO, filepath.Base(cmd.Path)+": "+l.output(), err)
	}
	pid, err := os.ReadFile(pidFile)
	if err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	if l.pid, err = strconv.Atoi(strings.TrimSpace(string(pid))); err != nil {
		return errs.E("sandbox.start", errs.Corrupt, pidFile, err)
	}
	if l.born = born(l.pid); l.born == "" {
		return l.failure("its init process exited immediately", nil)
	}
	return nil
}

// failure explains a first process that does not serve: by its own reason, if it
// gave one.
func (l *launch) failure(what string, err error) error {
	output := l.output()
	if refusal := node.Refusal(output); refusal != nil {
		return refusal
	}
	return errs.E("sandbox.start", errs.Unavailable, what+": "+output, err)
}

// maxOutput is how much of a failed start's output is told.
const maxOutput = 2 << 10

// output returns the last of what was written while starting.
func (l *launch) output() string {
	if l.log == nil {
		return ""
	}
	size, err := l.log.Seek(0, io.SeekEnd)
	if err != nil {
		return err.Error()
	}
	text := make([]byte, min(size, maxOutput))
	n, err := l.log.ReadAt(text, size-int64(len(text)))
	if err != nil && !errors.Is(err, io.EOF) {
		return err.Error()
	}
	return strings.TrimSpace(string(text[:n]))
}

// writeHostFiles writes what differs between sandboxes of one image. Links of
// the image cannot lead it outside of root.
func (l *launch) writeHostFiles(root string) error {
	dir, err := os.OpenRoot(root)
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := dir.Mkdir("etc", 0o755); err == nil {
		err = dir.Lchown("etc", l.firstID(), l.firstID())
		if err != nil {
			return err
		}
	} else if !errors.Is(err, fs.ErrExist) {
		return err
	}
	for name, text := range l.hostFiles() {
		if err := dir.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := dir.WriteFile(name, []byte(text), 0o644); err != nil {
			return err
		}
		if err := dir.Lchown(name, l.firstID(), l.firstID()); err != nil {
			return err
		}
	}
	return nil
}

func (l *launch) hostFiles() map[string]string {
	files := map[string]string{
		"etc/hostname": l.spec.Name + "\n",
		"etc/hosts":    "127.0.0.1 localhost\n::1 localhost\n127.0.1.1 " + l.spec.Name + "\n" + sdkenv.PlatformIP + " " + strings.Join(sdkenv.VendorHosts, " ") + "\n",
	}
	if p := l.r.cfg.podOf(l.spec.ID); p != nil {
		files["etc/resolv.conf"] = resolvConf(p.Resolvers)
	} else if l.r.cfg.Network != nil {
		files["etc/resolv.conf"] = resolvConf(l.r.cfg.Network.Resolvers())
	}
	return files
}

func resolvConf(servers []netip.Addr) string {
	var text strings.Builder
	for _, a := range servers {
		fmt.Fprintf(&text, "nameserver %s\n", a)
	}
	return text.String()
}

// namespaces are a sandbox's own, kept by a process that never runs: the kernel
// stops it before its first instruction.
type namespaces struct {
	keeper    *exec.Cmd
	user, net *os.File
}

func (n *namespaces) path(kind string) string {
	return fmt.Sprintf("/proc/%d/ns/%s", n.keeper.Process.Pid, kind)
}

// newNamespaces needs a thread of thread.Run: it traces the keeper. The network
// namespace belongs to the user namespace, so that the sandbox may see its own
// /sys, and no other.
func newNamespaces(first int, more ...node.IDRange) (*namespaces, error) {
	ids := append(node.IDsFrom(uint32(first)), more...)
	n := &namespaces{keeper: exec.Command("/proc/self/exe")}
	n.keeper.SysProcAttr = &syscall.SysProcAttr{
		// With UidMappings, Go would have to copy this process's address space.
		Cloneflags: unix.CLONE_NEWUSER | unix.CLONE_NEWNET | unix.CLONE_VM | unix.CLONE_VFORK, Ptrace: true, Pdeathsig: unix.SIGKILL,
	}
	if err := startAs(first, n.keeper); err != nil {
		return nil, err
	}
	err := n.mapIDs(ids)
	if err == nil {
		n.user, err = os.Open(n.path("user"))
	}
	if err == nil {
		n.net, err = os.Open(n.path("net"))
	}
	if err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

func errNoNamespaces(cause error) error {
	return errs.E("sandbox.start", errs.Unsupported, "new user and network namespaces", cause).
		WithHint("the kernel must allow user namespaces: see the sysctl user.max_user_namespaces")
}

func (n *namespaces) mapIDs(ids node.IDMap) error {
	var text []byte
	for _, m := range ids {
		text = fmt.Appendln(text, m.ContainerID, m.HostID, m.Size)
	}
	dir := fmt.Sprint("/proc/", n.keeper.Process.Pid)
	return errors.Join(os.WriteFile(dir+"/uid_map", text, 0), os.WriteFile(dir+"/gid_map", text, 0))
}

// startAs starts cmd with another effective user, who then owns its new user namespace. Linux charges a
// namespace's inotify instances and watches, queued signals and message queues to its owner as well, so
// namespaces of root would share those allowances with each other and with the host.
//
// It needs a thread of thread.Run, which keeps its capabilities and accesses files as root.
func startAs(uid int, cmd *exec.Cmd) error {
	const noSetuidFixup = 1 << 2 // SECBIT_NO_SETUID_FIXUP
	bits, err := unix.PrctlRetInt(unix.PR_GET_SECUREBITS, 0, 0, 0, 0)
	if err != nil {
		return err
	}
	become := func(uid, bits int) error {
		const unchanged = ^uintptr(0)
		if err := unix.Prctl(unix.PR_SET_SECUREBITS, uintptr(bits), 0, 0, 0); err != nil {
			return err
		}
		// unix.Setresuid would change all threads.
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(uid), unchanged); errno != 0 {
			return errno
		}
		return unix.Setfsuid(0)
	}
	if err := become(uid, bits|noSetuidFixup); err != nil {
		return err
	}
	return errors.Join(cmd.Start(), become(0, bits))
}

// close lets the namespaces go, unless a sandbox lives in them.
func (n *namespaces) close() {
	_ = n.keeper.Process.Kill() // it can only be gone already
	_ = n.keeper.Wait()         // tells that it was killed
	for _, f := range []*os.File{n.user, n.net} {
		if f != nil {
			f.Close()
		}
	}
}

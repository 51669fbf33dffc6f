package oci

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/errs"
)

const gvisorNote = "gVisor keeps file locks and the atomicity of appends inside this sandbox; other mounts of a drive do not observe them"

// guestAddress is where the API listens inside a sandbox. gVisor cannot pass a
// listening socket in, so the host connects there.
const guestAddress = "127.0.0.1:8080"

// tmpPlaceholder stops runsc from covering an empty /tmp with a tmpfs of its own,
// which would have no size limit and hide drives.
const tmpPlaceholder = "tmp/.agentdrive"

// findRunsc returns the path of runsc and the flags that all sandboxes need.
func findRunsc(ctx context.Context) (string, []string, error) {
	path, err := exec.LookPath("runsc")
	if err != nil {
		return "", nil, errs.E("sandbox.open", errs.Unsupported, "runsc is not installed", nil).
			WithHint("install gVisor, or start with --sandbox-runtime runc")
	}
	help, _ := exec.CommandContext(ctx, path, "flags").CombinedOutput() // some versions exit with an error
	if !bytes.Contains(help,
		[]byte("-directfs")) { // Debian 12's lacks it, and cannot start in a user namespace with the host's network stack
		return "", nil, errs.E("sandbox.open", errs.Unsupported, path+" is too old", nil).
			WithHint("install a current gVisor, or start with --sandbox-runtime runc")
	}
	return path, []string{
		"--network=host",                          // of the sandbox's own namespace, where its rules apply
		"--file-access=shared", "--overlay2=none", // drives appear anywhere, and others write to them
		"--dcache=0",      // an unused descriptor would keep an unmounted drive alive
		"--host-uds=open", // the sockets in node.InsideDir
	}, nil
}

// runscCommand keeps runsc's state in the sandbox's directory, so erase removes it.
func (r *Runtime) runscCommand(ctx context.Context, id string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "runsc", append([]string{"--root", filepath.Join(r.path(id), "runsc")}, args...)...)
}

// runsc starts the sandbox under gVisor. It needs the thread of launch.run.
func (l *launch) runsc(ctx context.Context, s *specs.Spec, spaces *namespaces) error {
	if err := errors.Join(setSysctls(spaces.net, s.Linux.Sysctl), stageBinds(s)); err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	s.Linux.Seccomp, s.Linux.Sysctl, s.Linux.MaskedPaths, s.Linux.ReadonlyPaths = nil, nil, nil, nil
	s.Linux.Namespaces[0].Path = "" // Go cannot join a user namespace, so runsc makes one with the same ids
	s.Mounts = slices.DeleteFunc(s.Mounts, func(m specs.Mount) bool { return m.Type == "mqueue" || m.Type == "cgroup" })
	root, err := os.OpenRoot(s.Root.Path)
	if err != nil {
		return errs.E("sandbox.start", errs.IO, "", err)
	}
	defer root.Close()
	if root.WriteFile(tmpPlaceholder, nil, 0o600) == nil { // the image may have no /tmp
		defer root.Remove(tmpPlaceholder)
	}
	dir := l.r.path(l.spec.ID)
	cmd := l.r.runscCommand(ctx, l.spec.ID, append(slices.Clone(l.r.runscFlags), "run",
		"--detach", "--bundle", dir, "--pid-file", filepath.Join(dir, "pid"), l.spec.ID)...)
	// On a hybrid host runsc joins only the v1 hierarchies, and standby needs v2.
	if group := unifiedGroup(l.spec.ID); group != filepath.Join(cgroupRoot, cgroupParent, l.spec.ID) {
		if err := os.MkdirAll(group, 0o755); err != nil {
			return errs.E("sandbox.start", errs.IO, "", err)
		}
		f, err := os.Open(group)
		if err != nil {
			return errs.E("sandbox.start", errs.IO, "", err)
		}
		defer f.Close()
		cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(f.Fd())}
	}
	if err := l.start(cmd, s); err != nil {
		return err
	}
	if l.gofer = findGofer(l.spec.ID); l.gofer == 0 {
		return l.failure("gVisor's file server is not running", nil)
	}
	return nil
}

// setSysctls applies the settings of a network namespace, which runsc ignores.
func setSysctls(ns *os.File, values map[string]string) error {
	return thread.Run(func() error {
		err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET)
		for name, value := range values {
			if err == nil && name != pingGroups { // its ids would be the host's
				err = os.WriteFile("/proc/sys/"+strings.ReplaceAll(name, ".", "/"), []byte(value), 0)
			}
		}
		return err
	})
}

// stageBinds moves the sources of bind mounts out of the data directory, which
// the unprivileged gofer cannot enter.
func stageBinds(s *specs.Spec) error {
	for i, m := range s.Mounts {
		if m.Type != "bind" || under(m.Source, stage) {
			continue
		}
		info, err := os.Stat(m.Source)
		if err != nil {
			return err
		}
		staged := filepath.Join(filepath.Dir(s.Root.Path), "bind"+strconv.Itoa(i))
		if info.IsDir() {
			err = os.Mkdir(staged, 0o755)
		} else {
			err = os.WriteFile(staged, nil, 0o644)
		}
		if err := errors.Join(err, unix.Mount(m.Source, staged, "", unix.MS_BIND, "")); err != nil {
			return fmt.Errorf("bind %s: %w", m.Source, err)
		}
		s.Mounts[i].Source = staged
	}
	return nil
}

// findGofer returns the process that serves a sandbox's files, or 0. Its root is
// the sandbox's, so what is mounted there appears in the sandbox.
func findGofer(id string) int {
	for _, dir := range groups(filepath.Join(cgroupParent, id)) {
		procs, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs")) // other hierarchies list the same
		for pid := range strings.FieldsSeq(string(procs)) {
			if args, _ := os.ReadFile("/proc/" + pid + "/cmdline"); bytes.HasPrefix(args, []byte("runsc-gofer\x00")) {
				n, _ := strconv.Atoi(pid) // the kernel wrote it
				return n
			}
		}
	}
	return 0
}

// dialGuest connects to guestAddress in a network namespace.
func dialGuest(ns *os.File) (conn net.Conn, err error) {
	err = thread.Run(func() error {
		if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		conn, err = net.DialTimeout("tcp4", guestAddress, 10*time.Second) // an address is dialed on the calling thread
		return err
	})
	return conn, err
}

// awaitGuest returns when the API of a starting sandbox accepts connections.
func (r *Runtime) awaitGuest(ctx context.Context, rec record) error {
	for {
		conn, err := r.dial(ctx, rec)
		if err == nil {
			return conn.Close()
		}
		if !errors.Is(err, unix.ECONNREFUSED) || born(rec.PID) != rec.Born {
			return err
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// signalGVisor sends sig to all processes of a sandbox but the first, and counts them.
func (r *Runtime) signalGVisor(rec record, sig syscall.Signal) (int, error) {
	if born(rec.PID) != rec.Born {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	out, err := r.runscCommand(ctx, rec.ID, "ps", "--format=json", rec.ID).Output()
	var pids []int
	if err == nil {
		err = json.Unmarshal(out, &pids)
	}
	if err != nil {
		return 0, errs.E("sandbox.signal", errs.IO, "runsc ps", err)
	}
	pids = slices.DeleteFunc(pids, func(pid int) bool { return pid == 1 })
	var sending errgroup.Group
	sending.SetLimit(8)
	for _, pid := range pids {
		if sig != 0 {
			sending.Go(r.runscCommand(ctx, rec.ID, "kill", "--pid", strconv.Itoa(pid), rec.ID, strconv.Itoa(int(sig))).Run)
		}
	}
	_ = sending.Wait() // a process may have exited meanwhile
	return len(pids), nil
}

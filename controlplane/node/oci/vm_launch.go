package oci

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/image"
	"agentdrive/controlplane/node/internal/qemu"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/controlplane/node/internal/vminit"
	"agentdrive/controlplane/node/network"
	"agentdrive/internal/daemon/ctl"
	"agentdrive/internal/errs"
)

const (
	guestOverheadMiB = 192 // for the kernel and the first process, besides the buffers of drives
	qemuOverheadMiB  = 384
	memoryPerCPUMiB  = 2048

	jailRoot  = stage + "/root"
	jailProxy = "/proxy"
	jailUser  = 65534
	kvmMinor  = 232
)

func guestMiB(sandboxMiB int) int {
	return sandboxMiB + guestOverheadMiB + 4*vminit.BufferMiB(sandboxMiB)
}

func jailMiB(guestMiB int) int { return guestMiB + guestMiB/64 + qemuOverheadMiB }

// MachineMiB is the memory limit of the virtual machine of a sandbox, including QEMU.
func MachineMiB(sandboxMiB int) int { return jailMiB(guestMiB(sandboxMiB)) }

func (r *Runtime) newMachine(s node.Spec, imageFile string) *machine {
	m := &machine{
		Spec: node.Spec{
			ID: s.ID, Workspace: s.Workspace, Name: s.Name, Region: s.Region, MemoryMiB: s.MemoryMiB,
			Holder: s.Holder, Volumes: outerFirst(s.Volumes), Grace: s.Grace,
		},
		ImageFile: imageFile, HasEgress: s.Egress != nil, Generations: []string{rand.Text()},
		Hardware: qemu.Hardware{
			Machine: r.machineType, CPU: r.cfg.VM.CPU, Emulated: r.cfg.VM.Emulated, CPUs: 1, ReadOnly: []bool{true},
			MemoryMiB: guestMiB(s.MemoryMiB),
		},
	}
	if !m.Hardware.Emulated {
		m.Hardware.CPUs = min(max(s.MemoryMiB/memoryPerCPUMiB, 1), runtime.NumCPU())
	}
	for _, v := range m.Spec.Volumes {
		m.Hardware.ReadOnly = append(m.Hardware.ReadOnly, v.ReadOnly)
	}
	return m
}

func (r *Runtime) startVM(ctx context.Context, s node.Spec, rec *record, img node.Image, file string) error {
	rec.VM, rec.Image, rec.Weaker = r.newMachine(s, file), img, slices.Clone(r.weaker)
	if base, err := image.BaseFile(file); err != nil {
		return err
	} else if base != "" {
		rec.VM.BaseFile, rec.VM.Hardware.HasBase = base, true
		rec.VM.Hardware.ReadOnly = append(rec.VM.Hardware.ReadOnly, true)
	}
	if r.cfg.VM.Emulated {
		rec.Weaker = append(rec.Weaker, emulationNote)
	}
	r.rules.Store(s.ID, s.Egress)
	l := &launch{r: r, spec: s, image: img, slot: rec.Slot}
	defer func() { l.log.Close() }()
	start := l.boot
	if s.From != nil {
		start = l.adopt
	}
	if err := start(ctx, rec); err != nil {
		return err
	}
	rec.Phase, rec.Started = node.Running, time.Now().UTC()
	return r.write(*rec)
}

func (l *launch) boot(ctx context.Context, rec *record) error {
	if err := l.startQEMU(ctx, rec, false); err != nil {
		return err
	}
	if err := l.r.monitor(ctx, rec.ID, (*qemu.Monitor).Continue); err != nil {
		return l.failure("QEMU did not start", err)
	}
	for l.r.tell(ctx, rec.ID, vminit.OpPing, vminit.Request{}) != nil {
		if !rec.alive() || ctx.Err() != nil {
			return l.failure("its virtual machine did not boot", ctx.Err())
		}
		time.Sleep(20 * time.Millisecond)
	}
	if err := l.r.tell(ctx, rec.ID, vminit.OpBoot, l.bootRequest(rec.VM)); err != nil {
		return err
	}
	if err := l.r.healthy(ctx, *rec); err != nil {
		awaitExit(rec)
		return l.failure("its API server is not responding", err)
	}
	return nil
}

// awaitExit gives a failing machine time to print why.
func awaitExit(rec *record) {
	for deadline := time.Now().Add(3 * time.Second); rec.alive() && time.Now().Before(deadline); {
		time.Sleep(10 * time.Millisecond)
	}
}

func (l *launch) bootRequest(m *machine) vminit.Request {
	b := vminit.Boot{
		Name: l.spec.Name, MemoryMiB: l.spec.MemoryMiB, Args: append([]string{programPath}, l.r.cfg.Args...), Env: l.environment(),
		Work: node.Work{
			Command: l.image.Command, User: l.image.User, Mounts: l.spec.Mounts, Volumes: l.spec.WritableVolumes(), StdioMCP: l.spec.StdioMCP,
			VM: true,
		},
		Dir: cmp.Or(l.image.WorkingDir, "/"), Files: l.hostFiles(), Volumes: outerFirst(l.spec.Volumes), Cluster: l.r.cfg.VM.Cluster,
		HasBase: m.Hardware.HasBase,
	}
	if text := l.envFileText(); len(text) >= largeEnv {
		name := envDir + "/" + envFile
		b.Files[name[1:]], b.Env = string(text), append(b.Env, envVariable+"="+name)
	}
	return vminit.Request{Boot: b}
}

// startQEMU starts a paused QEMU in a container that has the sandbox's namespaces
// and limits. It gets its sockets, network and disks as descriptors.
func (l *launch) startQEMU(ctx context.Context, rec *record, incoming bool) error {
	dir := l.r.path(rec.ID)
	var sockets, disks []*os.File
	defer func() {
		for _, f := range append(sockets, disks...) {
			f.Close()
		}
	}()
	disks, err := rec.VM.openDisks()
	if err != nil {
		return err
	}
	return thread.Run(func() error {
		if err := l.r.lowers.enter(); err != nil {
			return err
		}
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		unix.Umask(0o022) // of this thread only
		spaces, err := newNamespaces(l.firstID())
		if err != nil {
			return err
		}
		defer spaces.close()
		if err := l.connect(spaces); err != nil {
			return err
		}
		if err := thread.Run(func() (err error) { sockets, err = openSockets(spaces.net, dir); return err }); err != nil {
			return errs.E("sandbox.start", errs.IO, "connect the virtual machine", err)
		}
		config, err := l.jail(spaces, rec.VM.Hardware, incoming)
		if err != nil {
			return err
		}
		cmd := exec.CommandContext(ctx, l.r.runc, "--root", l.r.runcRoot(), "run", "--detach", "--bundle", dir,
			"--pid-file", filepath.Join(dir, "pid"), "--preserve-fds", strconv.Itoa(len(sockets)+len(disks)), rec.ID)
		cmd.ExtraFiles = slices.Concat(sockets, disks)
		err = l.start(cmd, config)
		rec.PID, rec.Born = l.pid, l.born
		if err == nil {
			l.r.tokens.watch(*rec)
		}
		return err
	})
}

// openSockets returns the first descriptors of runJail. It needs a thread of thread.Run.
func openSockets(ns *os.File, dir string) (files []*os.File, err error) {
	if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
		return nil, err
	}
	for _, name := range []string{socketName, controlSocket, monitorSocket} {
		l, err := ctl.Socket(filepath.Join(dir, name), 0o600)
		if err != nil {
			return files, err
		}
		f, err := l.File()
		files = append(files, f)
		if err := errors.Join(err, l.Close()); err != nil {
			return files, fmt.Errorf("open %s: %w", name, err)
		}
	}
	tap, err := network.OpenTap(netip.MustParseAddr(node.VMHost))
	return append(files, tap), err
}

// jail derives QEMU's container from a sandbox's. It has no capabilities, and sees
// only the host's programs and libraries.
func (l *launch) jail(spaces *namespaces, h qemu.Hardware, incoming bool) (*specs.Spec, error) {
	// The size bounds what a guest can print.
	if err := unix.Mount("jail", stage, "tmpfs", unix.MS_NOSUID, "mode=0755,size=1m"); err != nil {
		return nil, err
	}
	program, findErr := qemu.Find()
	plain := launch{r: l.r, slot: l.slot, spec: node.Spec{ID: l.spec.ID, Name: l.spec.Name, MemoryMiB: jailMiB(h.MemoryMiB)}}
	s, err := plain.config(jailRoot, spaces)
	if err := cmp.Or(findErr, err); err != nil {
		return nil, err
	}
	if err := os.Mkdir(jailRoot, 0o755); err != nil {
		return nil, err
	}
	if err := os.Chown(jailRoot, l.firstID(), l.firstID()); err != nil {
		return nil, err
	}
	s.Mounts = slices.DeleteFunc(s.Mounts, func(m specs.Mount) bool { return m.Type == "cgroup" || m.Type == "sysfs" || m.Type == "mqueue" })
	for at, source := range map[string]string{"/usr": "/usr", "/lib": "/lib", "/lib64": "/lib64", "/boot": l.r.bootDir(), jailProxy: l.r.cfg.VM.ProxyDir} {
		options := []string{"rbind", "ro", "nosuid", "nodev"}
		if at != source { // in the data directory, whose noexec a user namespace cannot drop
			options = append(options, "noexec")
		}
		if exists(source) {
			s.Mounts = append(s.Mounts, specs.Mount{Destination: at, Type: "bind", Source: source, Options: options})
		}
	}
	if !h.Emulated {
		if err := addDevice(s, stage+"/devices", "/dev/kvm", kvmMinor); err != nil {
			return nil, err
		}
	}
	if program, err = filepath.EvalSymlinks(program); err != nil {
		return nil, err
	}
	s.Root.Readonly = true
	s.Process = &specs.Process{
		Args: append([]string{programPath, VMCommand, jailStage, strconv.Itoa(len(h.ReadOnly)), program},
			h.Args("/boot/kernel", "/boot/initramfs", initArgs, incoming)...),
		Cwd: "/", User: specs.User{UID: jailUser, GID: jailUser}, Capabilities: &specs.LinuxCapabilities{}, NoNewPrivileges: true,
	}
	if p := l.r.cfg.podOf(l.spec.ID); p != nil {
		if err := p.adapt(s); err != nil {
			return nil, err
		}
	}
	l.log, err = os.OpenFile(stage+"/log", os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	return s, err
}

func outerFirst(volumes []node.VolumeMount) []node.VolumeMount {
	return slices.SortedFunc(slices.Values(volumes), func(a, b node.VolumeMount) int { return strings.Compare(a.MountPath, b.MountPath) })
}

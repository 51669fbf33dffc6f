package oci

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"agentdrive/controlplane/node"
	"agentdrive/controlplane/node/internal/thread"
	"agentdrive/internal/errs"
)

// Paths inside a Toolbox.
const (
	ToolboxInput   = "/input"            // read-only
	ToolboxState   = "/var"              // writable, kept on the disk between uses
	ToolboxSeccomp = "/etc/seccomp.json" // the seccomp profile of sandboxes
)

// toolboxPrefix starts the ids of toolboxes, which List does not report.
const toolboxPrefix = "toolbox-"

// ToolboxConfig describes a Toolbox.
type ToolboxConfig struct {
	Programs  []string          // host programs, which appear in /bin
	Files     map[string]string // content by path relative to the root; scripts that start with #! are executable
	Disk      string            // an ext4 image that holds everything writable
	MemoryMiB int
}

// Toolbox runs container tools of the host on untrusted input. It has the
// namespaces, id range, firewall and limits of a sandbox, and sees no host files
// except the tools and their libraries. Unlike a sandbox it may mount, so a tool
// must apply ToolboxSeccomp and StepCapabilities before it runs untrusted code.
type Toolbox struct {
	// Input is the host's path of ToolboxInput. It starts empty.
	Input string

	launch *launch
	spec   *specs.Spec
}

// StepCapabilities are those of a sandbox, less the one that can leave a chroot.
func (r *Runtime) StepCapabilities() []string {
	return slices.DeleteFunc((&launch{r: r}).capabilities(), func(c string) bool { return c == "CAP_SYS_CHROOT" })
}

// StepCapabilities returns those that every host grants.
//
// Deprecated: Use Runtime.StepCapabilities.
func StepCapabilities() []string { return (&Runtime{cfg: Config{NoNetAdmin: true}}).StepCapabilities() }

// WithToolbox calls use with a new Toolbox and then removes it. If the process
// dies first, the next New removes it.
func (r *Runtime) WithToolbox(ctx context.Context, cfg ToolboxConfig, use func(*Toolbox) error) (err error) {
	rec := record{ID: toolboxPrefix + strings.ToLower(rand.Text()), Phase: node.Starting, Slot: -1}
	if err := os.MkdirAll(r.path(rec.ID), 0o700); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.erase(context.WithoutCancel(ctx), rec.ID, rec)) }()
	if rec.Slot, err = claimSlot(r.path(rec.ID)); err != nil {
		return err
	}
	if err := r.write(rec); err != nil {
		return err
	}
	disk, err := attachDisk(ctx, cfg.Disk)
	if err != nil {
		return fmt.Errorf("attach the build disk: %w", err)
	}
	defer disk.Close()
	t := &Toolbox{launch: &launch{r: r, slot: rec.Slot, spec: node.Spec{ID: rec.ID, Name: "build", MemoryMiB: cfg.MemoryMiB}}}
	return thread.Run(func() error {
		if err := r.lowers.enter(); err != nil {
			return err
		}
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		unix.Umask(0o022) // of this thread only
		spaces, err := newNamespaces(t.launch.firstID())
		if err != nil {
			return err
		}
		defer spaces.close()
		if r.cfg.Network != nil {
			if err := r.cfg.Network.Attach(rec.Slot, spaces.net); err != nil {
				return err
			}
		}
		input, err := mountToolbox(disk.Name(), spaces.user)
		if err != nil {
			return fmt.Errorf("mount the build disk: %w", err)
		}
		defer input.Close()
		t.Input = fmt.Sprintf("/proc/self/fd/%d", input.Fd()) // valid on every thread
		if err := t.configure(ctx, cfg, spaces); err != nil {
			return err
		}
		err = use(t)
		// A sparse disk on a full host loses writes, which only a sync reveals.
		if lost := errors.Join(os.RemoveAll(input.Name()), unix.Syncfs(int(input.Fd()))); lost != nil {
			return fmt.Errorf("write the build disk: %w; check the server's free disk space", lost)
		}
		return err
	})
}

// configure fills the root directory and derives the container from a sandbox's.
func (t *Toolbox) configure(ctx context.Context, cfg ToolboxConfig, spaces *namespaces) error {
	s, err := t.launch.config(toolboxRoot, spaces)
	if err != nil {
		return err
	}
	profile, err := json.Marshal(s.Linux.Seccomp)
	if err != nil {
		return err
	}
	err = errors.Join(t.launch.writeHostFiles(toolboxRoot), writeToolboxFile(ToolboxSeccomp, string(profile)))
	for name, text := range cfg.Files {
		err = errors.Join(err, writeToolboxFile(name, text))
	}
	if err := errors.Join(err, os.Chown(toolboxRoot, t.launch.firstID(), t.launch.firstID())); err != nil {
		return err
	}
	tools, err := programMounts(ctx, cfg.Programs)
	if err != nil {
		return err
	}
	s.Mounts = slices.Concat(slices.DeleteFunc(s.Mounts, func(m specs.Mount) bool { return m.Type == "bind" || m.Type == "cgroup" }), tools, []specs.Mount{
		{Destination: "/run", Type: "tmpfs", Source: "tmpfs", Options: []string{"nosuid", "nodev", "size=64m"}},
		{Destination: ToolboxInput, Type: "bind", Source: toolboxMapped + ToolboxInput, Options: []string{"bind", "ro", "nodev"}},
		{Destination: ToolboxState, Type: "bind", Source: toolboxMapped + ToolboxState, Options: []string{"bind", "nodev"}},
		{Destination: "/tmp", Type: "bind", Source: toolboxMapped + "/tmp", Options: []string{"bind", "nodev"}},
	})
	s.Root.Readonly = true
	s.Process.Env = []string{"PATH=/bin", "HOME=/run", "TMPDIR=/tmp"}
	caps := append(t.launch.capabilities(), "CAP_SYS_ADMIN")
	s.Process.Capabilities = &specs.LinuxCapabilities{Bounding: caps, Effective: caps, Permitted: caps}
	s.Linux.Seccomp.Syscalls = append(s.Linux.Seccomp.Syscalls, specs.LinuxSyscall{
		Action: specs.ActAllow, Names: []string{"mount", "umount2", "pivot_root", "unshare", "sethostname"},
	})
	t.spec = s
	return nil
}

// Command is a program to run in a Toolbox.
type Command struct {
	Args, Env      []string
	Stdout, Stderr io.Writer
	Files          []*os.File // become descriptors 3 and up
	Program        string     // if set, the one of ToolboxConfig.Files that Config.Program replaces
}

// Run runs c in a new container; none of its processes outlive it. Call it only
// on the goroutine on which WithToolbox called use.
func (t *Toolbox) Run(ctx context.Context, c Command) error {
	r, id := t.launch.r, t.launch.spec.ID
	spec, process := *t.spec, *t.spec.Process
	process.Args, process.Env = c.Args, slices.Concat(process.Env, c.Env)
	spec.Process = &process
	if c.Program != "" {
		program := specs.Mount{Destination: c.Program, Type: "bind", Source: r.cfg.Program, Options: []string{"bind", "ro", "nosuid", "nodev"}}
		spec.Mounts = append(slices.Clone(spec.Mounts), program)
	}
	text, err := json.Marshal(spec)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(r.path(id), "config.json"), text, 0o600); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, r.runc, "--root", r.runcRoot(),
		"run", "--keep", "--bundle", r.path(id), "--preserve-fds", fmt.Sprint(len(c.Files)), id)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles, cmd.WaitDelay = c.Stdout, c.Stderr, c.Files, 10*time.Second
	if err = cmd.Run(); err != nil && oomKills(id) > 0 {
		err = errs.E("", errs.Quota, fmt.Sprintf("the build exceeded its memory limit of %d MiB", t.launch.spec.MemoryMiB), nil)
	}
	return errors.Join(err, exec.Command(r.runc, "--root", r.runcRoot(), "delete", "--force", id).Run())
}

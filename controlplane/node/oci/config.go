package oci

import (
	"fmt"
	"path"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"

	"agentdrive/controlplane/node"
)

// programPath is where the first process's program lies in a sandbox.
const programPath = "/run/agentdrive/agentdrive"

// Paths of /proc and /sys that tell about the host, or change it.
var (
	masked = []string{
		"/proc/acpi", "/proc/asound", "/proc/kcore", "/proc/keys", "/proc/latency_stats", "/proc/timer_list", "/proc/timer_stats",
		"/proc/sched_debug", "/proc/scsi", "/proc/interrupts", "/sys/firmware", "/sys/devices/virtual/powercap",
	}
	readonly = []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"}
)

// Processes and threads together are bounded by what memory can hold of them.
const (
	maxProcesses     = 8192
	processesEachMiB = 2
)

const pingGroups = "net.ipv4.ping_group_range"

const maxCPUShares = 1 << 18 // the kernel's limit

// config describes the sandbox to the OCI runtime.
func (l *launch) config(root string, spaces *namespaces) (*specs.Spec, error) {
	var ids []specs.LinuxIDMapping
	for _, r := range node.IDsFrom(uint32(l.firstID())) {
		ids = append(ids, specs.LinuxIDMapping(r))
	}
	env, err := l.processEnv()
	if err != nil {
		return nil, err
	}
	cwd := l.image.WorkingDir
	if cwd == "" {
		cwd = "/"
	}
	caps := l.capabilities()
	s := &specs.Spec{
		Version:  "1.0.2",
		Root:     &specs.Root{Path: root},
		Hostname: l.spec.Name,
		Process: &specs.Process{
			Args: append([]string{programPath}, l.r.cfg.Args...),
			Env:  env,
			Cwd:  cwd,
			Capabilities: &specs.LinuxCapabilities{
				Bounding: caps, Effective: caps, Permitted: caps,
			},
		},
		Mounts: l.mounts(),
		Linux: &specs.Linux{
			UIDMappings: ids, GIDMappings: ids,
			Namespaces: []specs.LinuxNamespace{
				{Type: specs.UserNamespace, Path: spaces.path("user")}, {Type: specs.NetworkNamespace, Path: spaces.path("net")},
				{Type: specs.MountNamespace}, {Type: specs.PIDNamespace}, {Type: specs.IPCNamespace}, {Type: specs.UTSNamespace}, {Type: specs.CgroupNamespace},
			},
			CgroupsPath: l.r.cfg.cgroupOf(l.spec.ID),
			Resources:   l.limits(),
			Sysctl: map[string]string{ // ping without raw sockets, low ports for everybody
				pingGroups: "0 2147483647", "net.ipv4.ip_unprivileged_port_start": "0",
			},
			MaskedPaths: masked, ReadonlyPaths: readonly,
		},
	}
	if l.r.runcReadsIDs && !l.gvisor {
		s.Linux.UIDMappings, s.Linux.GIDMappings = nil, nil
	}
	if l.spec.Nested() {
		// Linux refuses to mount a new /proc while any part of the old one is covered. Only the host's root can
		// change the covered files, or read those with secrets.
		s.Linux.MaskedPaths, s.Linux.ReadonlyPaths = nil, nil
	}
	s.Linux.Seccomp, err = seccompProfile(s, l.spec.Nested())
	return s, err
}

// processEnv is the environment of the first process.
func (l *launch) processEnv() ([]string, error) {
	work, err := node.Work{
		Command: l.image.Command, User: l.image.User, Mounts: l.spec.Mounts, StdioMCP: l.spec.StdioMCP, GVisor: l.gvisor, Spare: l.warm,
		Volumes: l.spec.WritableVolumes(),
	}.Variable()
	return append(l.environment(), work), err
}

// environment gives what is named last the last word: the sandbox's own.
func (l *launch) environment() []string {
	all := []node.Env{
		{Name: "PATH", Value: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
		{Name: "HOME", Value: "/root"}, {Name: "HOSTNAME", Value: l.spec.Name},
	}
	if l.r.cfg.Inside != "" {
		all = append(all, node.Env{Name: "PYTHONPATH", Value: path.Join(node.InsideDir, node.PythonDir)})
	}
	all = slices.Concat(all, l.r.cfg.Env, l.image.Env, l.spec.Env)
	var out []string
	for i, e := range all {
		later := slices.ContainsFunc(all[i+1:], func(o node.Env) bool { return o.Name == e.Name })
		if !later {
			out = append(out, e.Name+"="+e.Value)
		}
	}
	return out
}

func (l *launch) mounts() []specs.Mount {
	all := []specs.Mount{
		{Destination: "/proc", Type: "proc", Source: "proc", Options: []string{"nosuid", "noexec", "nodev"}},
		{Destination: "/dev", Type: "tmpfs", Source: "tmpfs", Options: []string{"nosuid", "strictatime", "mode=755", "size=64k"}},
		{Destination: "/dev/pts", Type: "devpts", Source: "devpts",
			Options: []string{"nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5", "max=256"}}, // all sandboxes share kernel.pty.max
		{
			Destination: "/dev/shm", Type: "tmpfs", Source: "shm", Options: []string{
				"nosuid", "noexec", "nodev", "mode=1777", fmt.Sprintf("size=%dm", l.spec.MemoryMiB/2),
			},
		},
		{Destination: "/dev/mqueue", Type: "mqueue", Source: "mqueue", Options: []string{"nosuid", "noexec", "nodev"}},
		{Destination: "/sys", Type: "sysfs", Source: "sysfs", Options: []string{"nosuid", "noexec", "nodev", "ro"}},
		// Java, Node and Go size their heaps by the limits here.
		{Destination: cgroupRoot, Type: "cgroup", Source: "cgroup", Options: []string{"nosuid", "noexec", "nodev", "ro"}},
		{Destination: programPath, Type: "bind", Source: l.r.cfg.Program, Options: []string{"bind", "ro", "nosuid", "nodev"}},
	}
	if l.r.cfg.Inside != "" {
		all = append(all, specs.Mount{Destination: node.InsideDir, Type: "bind", Source: l.r.cfg.Inside, Options: []string{"bind", "ro", "nosuid", "nodev"}})
	}
	return all
}

// limits sets what the host's controllers can bound.
func (l *launch) limits() *specs.LinuxResources {
	has := func(controller string) bool { return slices.Contains(l.r.controllers, controller) }
	out := &specs.LinuxResources{Devices: []specs.LinuxDeviceCgroup{{Allow: false, Access: "rwm"}}}
	if has("memory") {
		out.Memory = &specs.LinuxMemory{Limit: new(int64(l.spec.MemoryMiB) << 20)}
		if exists(cgroupRoot+"/cgroup.controllers") || exists(cgroupRoot+"/memory/memory.memsw.limit_in_bytes") {
			out.Memory.Swap = out.Memory.Limit // of memory and swap together
		}
	}
	if has("pids") {
		out.Pids = &specs.LinuxPids{Limit: new(int64(min(maxProcesses, processesEachMiB*l.spec.MemoryMiB)))}
	}
	if has("cpu") { // when the processors are busy, each gets by its size
		out.CPU = &specs.LinuxCPU{Shares: new(uint64(min(l.spec.MemoryMiB, maxCPUShares)))}
	}
	return out
}

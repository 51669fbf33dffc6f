package oci

import (
	"slices"

	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

// What State.Weaker says of sandboxes that have asked for more privileges.
const (
	netAdminNote = "has network administration rights (iptables, tun), which expose more of the host kernel"
	nestedNote   = "can create namespaces and mount (nested), which exposes more of the host kernel"
)

// capabilities returns those of the sandbox's root. They count in its own namespaces only; what it may reach is
// decided in the host's. By default they are Docker's, except CAP_MKNOD, which has no effect in a user namespace.
func (l *launch) capabilities() []string {
	all := []string{
		"CAP_AUDIT_WRITE", "CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL", "CAP_NET_BIND_SERVICE",
		"CAP_SETFCAP", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID", "CAP_SYS_CHROOT",
	}
	nested := l.spec.Nested()
	if nested || !l.r.cfg.NoNetAdmin {
		all = append(all, "CAP_NET_RAW")
	}
	if nested || l.spec.NetAdmin {
		all = append(all, "CAP_NET_ADMIN")
	}
	if nested { // as root, bubblewrap and Podman create no user namespace, which would give them these
		all = append(all, "CAP_SYS_ADMIN", "CAP_SYS_PTRACE")
	}
	return all
}

// System calls that no sandbox needs and that have broken many. Docker's profile allows some of them, or does with CAP_SYS_ADMIN.
var (
	deniedCalls = []string{
		"io_uring_setup", "io_uring_enter", "io_uring_register", "bpf", "userfaultfd", "perf_event_open", "fanotify_init", "syslog",
		"quotactl", "quotactl_fd", "init_module", "finit_module", "delete_module", "kexec_load", "kexec_file_load", "open_by_handle_at",
	}
	keyringCalls = []string{"add_key", "keyctl", "request_key"}
)

// seccompProfile returns Docker's profile for the capabilities in s, which refuses mounts and namespaces without CAP_SYS_ADMIN.
func seccompProfile(s *specs.Spec, nested bool) (*specs.LinuxSeccomp, error) {
	profile, err := seccomp.GetDefaultProfile(s)
	if err != nil {
		return nil, err
	}
	for i := range profile.Syscalls {
		profile.Syscalls[i].Names = slices.DeleteFunc(slices.Clone(profile.Syscalls[i].Names), func(name string) bool {
			return slices.Contains(deniedCalls, name) || slices.Contains(keyringCalls, name)
		})
	}
	profile.Syscalls = slices.DeleteFunc(profile.Syscalls, func(c specs.LinuxSyscall) bool { return len(c.Names) == 0 })
	if nested {
		profile.Syscalls = append(profile.Syscalls,
			specs.LinuxSyscall{Names: []string{"pivot_root"}, Action: specs.ActAllow},
			// Container runtimes do without a keyring only if the kernel seems to have none.
			specs.LinuxSyscall{Names: keyringCalls, Action: specs.ActErrno, ErrnoRet: new(uint(unix.ENOSYS))})
	}
	// Only the machine's own kind of calls. The OCI runtime compiles the filter at each start, for each kind anew.
	// And the 32-bit socketcall hides its arguments from the filter, so it could open a vsock, which has no network namespace.
	profile.Architectures = nil
	return profile, nil
}

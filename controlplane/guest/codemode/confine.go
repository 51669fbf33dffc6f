package codemode

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Confine takes a user ID and a command, and replaces the process by that command.
// It cannot open sockets, so it cannot reach the sandbox API, which would run
// anything as root. It cannot fork, so nothing outlives it.
func Confine(args []string) error {
	if len(args) < 2 {
		return errors.New("expected a user ID and a command")
	}
	user, err := strconv.Atoi(args[0])
	program, lookErr := exec.LookPath(args[1])
	filter, filterErr := seccompFilter()
	if err := errors.Join(err, lookErr, filterErr); err != nil {
		return err
	}
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0) // a preference: the script should die, not the server
	if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(user), syscall.Setuid(user)); err != nil {
		return fmt.Errorf("cannot leave the root account: %w", err)
	}
	runtime.LockOSThread() // the filter belongs to the thread that calls exec
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	prog := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&prog))); errno != 0 {
		return fmt.Errorf("seccomp: %w", errno)
	}
	return syscall.Exec(program, args[1:], os.Environ())
}

func seccompFilter() ([]unix.SockFilter, error) {
	const (
		numberAt, archAt, firstArgumentAt = 0, 4, 16 // in struct seccomp_data
		x32Bit                            = 0x40000000
		amd64Fork, amd64Vfork             = 57, 58
	)
	arch, denied := uint32(unix.AUDIT_ARCH_AARCH64), []uint32{unix.SYS_SOCKET, unix.SYS_SOCKETPAIR, unix.SYS_IO_URING_SETUP}
	if runtime.GOARCH == "amd64" {
		arch, denied = unix.AUDIT_ARCH_X86_64, append(denied, amd64Fork, amd64Vfork)
	} else if runtime.GOARCH != "arm64" {
		return nil, errors.New("code mode needs amd64 or arm64")
	}
	load := func(at uint32) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: at}
	}
	skipIf := func(test uint16, k uint32) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | test, K: k, Jt: 1}
	}
	skipUnless := func(test uint16, k uint32) unix.SockFilter {
		return unix.SockFilter{Code: unix.BPF_JMP | test, K: k, Jf: 1}
	}
	allow := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}
	deny := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)}
	absent := unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)}

	filter := []unix.SockFilter{load(archAt), skipIf(unix.BPF_JEQ, arch), deny, load(numberAt), skipUnless(unix.BPF_JGE, x32Bit), deny}
	for _, number := range denied {
		filter = append(filter, skipUnless(unix.BPF_JEQ, number), deny)
	}
	return append(filter,
		skipUnless(unix.BPF_JEQ, unix.SYS_CLONE3), absent, // libc then uses clone, whose flags are visible here
		skipIf(unix.BPF_JEQ, unix.SYS_CLONE), allow,
		load(firstArgumentAt), skipIf(unix.BPF_JSET, unix.CLONE_THREAD), deny, allow), nil
}

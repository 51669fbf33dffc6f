//go:build linux

package bindexec

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// HelperName is the first argument with which this program must call RunHelper.
const HelperName = "bind-exec"

// The exit codes of env(1) and the shells.
const (
	exitSetup      = 125
	exitCannotExec = 126
	exitNotFound   = 127
)

// RunHelper runs in the new namespace. It mounts the directory and becomes the command, or returns an exit code.
func RunHelper(args []string, stderr io.Writer) int {
	if len(args) < 3 {
		fmt.Fprintln(stderr, "agentdrive:", HelperName, "is started by `agentdrive try`")
		return exitSetup
	}
	source, target, dir, command := args[0], args[1], args[2], args[3:]
	runtime.LockOSThread() // capabilities and the parent-death signal belong to a thread
	if err := bind(source, target); err != nil {
		fmt.Fprintf(stderr, "agentdrive: cannot mount on %q in a new namespace: %v\n  hint: %s\n", target, err, namespaceHint)
		return exitSetup
	}
	if err := os.Chdir(dir); err != nil {
		fmt.Fprintf(stderr, "agentdrive: cannot enter %q in the fork: %v\n  hint: run the command in %q\n", dir, errors.Unwrap(err), target)
		return exitSetup
	}
	if len(command) == 0 {
		return 0
	}
	program, err := exec.LookPath(command[0])
	if err == nil || errors.Is(err, exec.ErrDot) { // the user has put "." into PATH
		err = syscall.Exec(program, command, os.Environ())
	}
	if errors.Is(err, unix.ENOEXEC) { // a script without #!
		err = syscall.Exec("/bin/sh", append([]string{"sh", program}, command[1:]...), os.Environ())
	}
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		fmt.Fprintf(stderr, "agentdrive: %q: command not found\n  hint: for a pipeline or an alias, name a shell: `agentdrive try -- sh -c 'LINE'`\n", command[0])
		return exitNotFound
	}
	fmt.Fprintf(stderr, "agentdrive: cannot run %q: %v\n", command[0], err)
	return exitCannotExec
}

// bind mounts source on target, and then gives up the capability that an ordinary user was lent for that.
func bind(source, target string) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil { // or the host would see the mount
		return err
	}
	if err := unix.Mount(source, target, "", unix.MS_BIND, ""); err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			return err
		}
	}
	return unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
}

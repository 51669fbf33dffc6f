//go:build linux

// Package bindexec runs a command in a mount namespace of its own, in which one directory takes the
// place of another. Otherwise the command behaves as if the caller's parent had started it: it has
// the same user, files, terminal and process group.
package bindexec

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/internal/errs"
)

const namespaceHint = "allow user namespaces with `sysctl user.max_user_namespaces=10000`, and on Ubuntu with " +
	"`sysctl kernel.apparmor_restrict_unprivileged_userns=0`; a container needs CAP_SYS_ADMIN"

// Command is a command line and its view of the filesystem.
type Command struct {
	Source, Target string // the command sees the directory Source at Target
	Dir            string // the working directory, in the new namespace
	Args, Env      []string
}

func (c Command) helper() *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", append([]string{HelperName, c.Source, c.Target, c.Dir}, c.Args...)...)
	cmd.Args[0], cmd.Env = os.Args[0], c.Env
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS, Pdeathsig: unix.SIGKILL}
	if uid, gid := os.Geteuid(), os.Getegid(); uid != 0 {
		cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}}
		cmd.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN}
	}
	return cmd
}

func refused(cause error) error {
	return errs.E("", errs.Refused, "this host does not allow a mount namespace", cause).WithHint(namespaceHint)
}

// Check tries whether this user can make the namespace, and mount an existing directory in it.
func Check(dir string) error {
	runtime.LockOSThread() // as in Run
	defer runtime.UnlockOSThread()
	if err := (Command{Source: dir, Target: dir, Dir: "/"}).helper().Run(); err != nil {
		return refused(errors.Unwrap(err))
	}
	return nil
}

// Run runs the command with this process's standard files, and returns how it ended.
// The command is killed if this process is.
func (c Command) Run() (syscall.WaitStatus, error) {
	cmd := c.helper()
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	runtime.LockOSThread() // the parent-death signal is sent when the starting thread ends
	defer runtime.UnlockOSThread()
	relay := newRelay()
	defer relay.stop()
	if err := cmd.Start(); err != nil {
		return 0, refused(errors.Unwrap(err))
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case sig := <-relay.signals:
			relay.pass(sig, cmd.Process)
		case err := <-ended:
			if cmd.ProcessState == nil {
				return 0, err
			}
			return cmd.ProcessState.Sys().(syscall.WaitStatus), nil
		}
	}
}

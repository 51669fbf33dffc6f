package process

import (
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"agentdrive/controlplane/internal/sdkenv"
	"agentdrive/internal/errs"
)

// maxArgument is Linux's limit for one argument, with its final NUL.
const maxArgument = 128 << 10

// command prepares one start of s, in a session of its own. The caller closes the ExtraFiles.
func (s Spec) command(shell string) (*exec.Cmd, error) {
	args := s.Args
	var files []*os.File
	switch {
	case shell == "" && len(args) == 0: // the shell was removed before an upgrade
		return nil, ErrNoShell
	case shell == "":
	case strings.Contains(s.Command, "\x00"):
		return nil, errs.E("process.start", errs.Invalid, "the command contains a NUL byte", nil).WithHint("upload binary data as a file")
	case len(s.Command) < maxArgument:
		args = []string{shell, "-c", s.Command}
	default:
		// The shell opens the script anew, so the script can close the descriptor that its programs would inherit.
		script, err := memoryFile("exec 3<&-; " + s.Command)
		if err != nil {
			return nil, errs.E("process.start", errs.IO, "", err)
		}
		args, files = []string{shell, "-c", ". /proc/self/fd/3"}, []*os.File{script}
	}
	cmd := s.User.Command(args[0], args[1:]...)
	cmd.Dir, cmd.ExtraFiles = s.Dir, files
	for k, v := range s.Env {
		cmd.Env = append(cmd.Env, k+"="+v) // the last one counts
	}
	cmd.Env = sdkenv.Guard(cmd.Env)
	cmd.SysProcAttr.Setsid = true
	return cmd, nil
}

// memoryFile needs no writable directory, and leaves nothing behind.
func memoryFile(text string) (*os.File, error) {
	fd, err := unix.MemfdCreate("command", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "command")
	if _, err := io.WriteString(f, text); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// signalSession signals every process group in the session of leader, and reports whether there was any.
// Programs such as timeout move to a group of their own, but stay in the session.
func signalSession(leader int, sig syscall.Signal) (reached bool) {
	if leader <= 0 {
		return false
	}
	groups := map[int]bool{leader: true}
	entries, _ := os.ReadDir("/proc") // without them, the leader's group is still reached
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if session, err := unix.Getsid(pid); err != nil || session != leader {
			continue
		}
		if group, err := unix.Getpgid(pid); err == nil && group > 1 {
			groups[group] = true
		}
	}
	for group := range groups {
		reached = syscall.Kill(-group, sig) == nil || reached
	}
	return reached
}

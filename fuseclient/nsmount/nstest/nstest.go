// Package nstest makes small sandboxes for tests: a shell in user, mount and
// process namespaces of its own.
//
// This package is not a supported API.
package nstest

import (
	"bufio"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"agentdrive/internal/testing/need"
)

// FirstID is the host's number of the sandbox's root; Sandbox has IDs of them.
const (
	FirstID = 100_000
	IDs     = 65_536
)

// Sandbox is a running one. Its /mnt is a file system of its own, in memory.
type Sandbox struct {
	t   testing.TB
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
	ran int
}

// Start makes a sandbox that ends with the test. The test is skipped where
// there can be none.
func Start(t testing.TB) *Sandbox {
	t.Helper()
	need.Admin(t)
	s := &Sandbox{t: t, cmd: exec.Command("/bin/sh")}
	ids := []syscall.SysProcIDMap{{ContainerID: 0, HostID: FirstID, Size: IDs}}
	s.cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID,
		UidMappings: ids, GidMappings: ids, GidMappingsEnableSetgroups: true,
		Credential: &syscall.Credential{}, // root inside
	}
	s.cmd.Dir = "/"
	var err error
	if s.in, err = s.cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	out, err := s.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	s.out = bufio.NewReader(out)
	need.Check(t, "user namespaces", s.cmd.Start())
	t.Cleanup(s.End)
	s.Must("mount -t tmpfs -o mode=755 tmpfs /mnt")
	return s
}

// PID is the sandbox's first process, seen from the host.
func (s *Sandbox) PID() int { return s.cmd.Process.Pid }

// End kills everything inside and waits. A second End does nothing.
func (s *Sandbox) End() {
	if s.cmd.ProcessState != nil {
		return
	}
	if err := s.cmd.Process.Kill(); err != nil {
		s.t.Error(err)
	}
	_ = s.cmd.Wait() // killed
}

// Run runs a command of the shell as the sandbox's root and returns what it
// says on both outputs, and its exit code.
func (s *Sandbox) Run(command string) (string, int) {
	s.t.Helper()
	s.ran++
	mark := fmt.Sprintf("--- %d ended: ", s.ran)
	if _, err := fmt.Fprintf(s.in, "{ %s\n} 2>&1 </dev/null; code=$?; echo; echo \"%s$code\"\n", command, mark); err != nil {
		s.t.Fatalf("%s: %v", command, err)
	}
	var text strings.Builder
	for {
		line, err := s.out.ReadString('\n')
		if err != nil {
			s.t.Fatalf("%s: the sandbox ended: %v\n%s", command, err, text.String())
		}
		if rest, ok := strings.CutPrefix(line, mark); ok {
			var code int
			if _, err := fmt.Sscan(rest, &code); err != nil {
				s.t.Fatal(err)
			}
			return strings.TrimRight(text.String(), "\n"), code
		}
		text.WriteString(line)
	}
}

// Must is Run for commands that must succeed.
func (s *Sandbox) Must(command string) string {
	s.t.Helper()
	out, code := s.Run(command)
	if code != 0 {
		s.t.Fatalf("%s: exit code %d: %s", command, code, out)
	}
	return out
}

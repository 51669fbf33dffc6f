package procs

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

func TestOnlyASessionLeaderRaisesItsPriority(t *testing.T) {
	const child = "AGENTDRIVE_TEST_PRIORITY"
	if os.Getenv(child) != "" {
		RaiseSessionPriority()
		text, _ := os.ReadFile("/proc/self/autogroup")
		os.Stdout.Write(text)
		return
	}
	before, _ := os.ReadFile("/proc/self/autogroup")
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), child+"=1")
	if out, err := cmd.Output(); err != nil || !strings.HasPrefix(string(out), string(before)) {
		t.Errorf("a member of this session has %q, and the session had %q; %v", out, before, err)
	}

	// The file is empty in the session of init, so only a trial tells whether the kernel has autogroups.
	mayRaise := exec.Command("setsid", "-w", "sh", "-c", "echo -10 >/proc/self/autogroup").Run() == nil
	cmd = exec.Command(cmd.Path, cmd.Args[1:]...)
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), child+"=1"), &syscall.SysProcAttr{Setsid: true}
	if out, err := cmd.Output(); err != nil || strings.Contains(string(out), "nice -10") != mayRaise {
		t.Errorf("a session's leader has %q, and a shell may raise its priority: %v; %v", out, mayRaise, err)
	}
}

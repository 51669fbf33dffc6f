package guest

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"agentdrive/internal/testing/need"
)

// complete runs a command to its end.
func (s *sandbox) complete(req processRequest) processResponse {
	s.t.Helper()
	req.WaitForCompletion = true
	body, err := json.Marshal(req)
	if err != nil {
		s.t.Fatal(err)
	}
	return s.exec(string(body))
}

func TestLongCommand(t *testing.T) {
	for _, name := range []string{"sh", "bash"} {
		t.Run(name, func(t *testing.T) {
			need.Programs(t, name)
			shell, err := exec.LookPath(name)
			if err != nil {
				t.Fatal(err)
			}
			s := newSandbox(t, func(c *Config) { c.Shell = shell })
			const before, after = "wc -c <<'EOF'\n", "\nEOF\ncat; test -e /proc/self/fd/3 && echo inherited; exit 3"
			for _, size := range []int{128<<10 - 1, 128 << 10, 5 << 20} {
				text := strings.Repeat("x", size-len(before)-len(after))
				p := s.complete(processRequest{Command: before + text + after})
				if want := fmt.Sprintln(len(text) + 1); p.Stdout != want || p.ExitCode != 3 {
					t.Errorf("%d bytes: exit code %d, %.100q, %.100q; want %q", size, p.ExitCode, p.Stdout, p.Stderr, want)
				}
			}
			s.run([]step{{"POST", "/process", `{"command":"echo \u0000"}`, 400, "NUL"}})
		})
	}
}

func TestCommandChoosesItsUser(t *testing.T) {
	need.Users(t)
	s := newSandbox(t, func(c *Config) { c.Dir = "/" })
	long := "echo $(id -u):$(id -g) #" + strings.Repeat("x", 200<<10)
	if p := s.complete(processRequest{Command: long, User: "1234:5678"}); p.Stdout != "1234:5678\n" {
		t.Errorf("got %q, %q", p.Stdout, p.Stderr)
	}
	s.run([]step{{"POST", "/process", `{"command":"id","user":"no-such-user"}`, 422, "no user"}})

	t.Setenv(userVariable, "1234:5678")
	confined := newSandbox(t, func(c *Config) { c.Dir = "/" })
	confined.run([]step{
		{"POST", "/process", `{"command":"id","user":"root"}`, 422, userVariable},
		{"POST", "/process", `{"command":"id","user":"1234:0"}`, 422, userVariable},
		{"POST", "/process", `{"command":"id -u","user":"1234:5678","waitForCompletion":true}`, 200, `"stdout":"1234\n"`},
	})
}

// The child is in a process group of its own, and takes longer to end than the shell.
func TestStopWaitsForChildrenInOtherGroups(t *testing.T) {
	need.Programs(t, "bash")
	s := newSandbox(t)
	s.file("child", `trap 'sleep 0.05; echo cleaned >result; exit' TERM; : >ready; while :; do sleep 0.01; done`)
	s.exec(`{"name":"job","command":"bash -c 'set -m; sh child & wait'"}`)
	until(t, "the child is ready", func() bool {
		_, err := os.Stat(s.dir + "/ready")
		return err == nil
	})
	s.run([]step{{"DELETE", "/process/job", "", 200, "stopped"}})
	if got := s.content("result"); got != "cleaned\n" {
		t.Errorf("got %q", got)
	}
}

package clients

import (
	"bufio"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"

	"agentdrive/bench/cluster"
)

func connect(t *testing.T, c *cluster.Cluster) {
	do(t, c, "sandbox", "create", "shell", "--memory", "256", "--env", "BL_SANDBOX_USER=nobody")
	refuses(t, c, "needs a terminal", "sandbox", "connect", "shell")
	cmd := exec.CommandContext(t.Context(), c.Bin(), "sandbox", "connect", "shell", "--data", c.Data)
	tty, err := pty.StartWithSize(cmd, &pty.Winsize{Cols: 100, Rows: 30})
	if err != nil {
		t.Fatal(err)
	}
	defer tty.Close()
	defer time.AfterFunc(casesLimit, func() { _ = cmd.Process.Kill() }).Stop()
	output := bufio.NewReader(tty)
	if prompt, err := output.ReadString('$'); err != nil {
		t.Fatalf("%q, %v", prompt, err)
	}
	fmt.Fprint(tty, "echo $(stty size) $(id -un) é; exit 7\r")
	text, _ := io.ReadAll(output) // ends with EIO
	_ = cmd.Wait()
	if cmd.ProcessState.ExitCode() != 7 || !strings.Contains(string(text), "30 100 nobody é") {
		t.Errorf("%v: %q", cmd.ProcessState, text)
	}
	do(t, c, "sandbox", "delete", "shell")
}

// connectionLimit has one sandbox open more connections to the API than all may have together.
func connectionLimit(t *testing.T, c *cluster.Cluster) {
	const greedy = `
import socket, time
held = []
for _ in range(2100):
    held.append(socket.socket(socket.AF_UNIX))
    held[-1].connect("/run/agentdrive/platform/api.sock")
held[-1].settimeout(5)
print("refused" if held[-1].recv(1) == b"" else "accepted", flush=True)
time.sleep(600)`
	for _, name := range []string{"greedy", "modest"} {
		do(t, c, "sandbox", "create", name, "--memory", "256", "--env", "PROGRAM="+greedy)
		defer do(t, c, "sandbox", "delete", name)
	}
	wantOutput(t, c, "greedy", `ulimit -n 4096; mkfifo /result; python3 -c "$PROGRAM" >/result 2>&1 & head -n 1 /result`, "refused")
	wantOutput(t, c, "modest", `curl -so /dev/null -w '%{http_code}' $BL_API_URL/openapi.json`, "200")
}

// startIdlers starts sandboxes that idle while other tests run. check expects
// only the one without a reason to stay awake to be in standby.
func startIdlers(t *testing.T, c *cluster.Cluster) (check func(*testing.T)) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	do(t, c, "drive", "create", "idle")
	for _, s := range []struct{ name, process string }{
		{"idle-locker", `{"command": "flock /d/lock sleep 3600"}`},
		{"idle-kept", `{"command": "sleep 3600", "keepAlive": true, "timeout": 0}`},
		{"idle-sleeper", `{"command": "echo one >/d/file; while sleep 1; do echo >>/ticks; done"}`},
	} {
		do(t, c, "sandbox", "create", s.name, "--memory", "256", "--drive", "idle=/d")
		b.ask("POST", b.env["BL_RUN_URL"]+"/default/sandboxes/"+s.name+"/process", s.process, nil)
	}
	return func(t *testing.T) {
		b.t = t
		c.Eventually("standby", func() bool { return b.state("idle-sleeper") == "STANDBY" })
		if locker, kept := b.state("idle-locker"), b.state("idle-kept"); locker != "RUNNING" || kept != "RUNNING" {
			t.Errorf("with a lock: %s; with keepAlive: %s", locker, kept)
		}
		wantOutput(t, c, "idle-kept", "echo two >>/d/file; sync /d/file; cat /d/file", "one two")
		if state := b.state("idle-sleeper"); state != "STANDBY" {
			t.Errorf("after another sandbox's write: %s", state)
		}
		wantOutput(t, c, "idle-sleeper", "n=$(wc -l </ticks); while [ $(wc -l </ticks) = $n ]; do sleep 0.1; done; cat /d/file", "one two")
		for _, name := range []string{"idle-locker", "idle-kept", "idle-sleeper"} {
			do(t, c, "sandbox", "delete", name)
		}
	}
}

func (b bl) state(sandbox string) string {
	var got struct{ State string }
	b.ask("GET", b.env["BL_API_URL"]+"/sandboxes/"+sandbox, "", &got)
	return got.State
}

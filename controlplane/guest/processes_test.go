package guest

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/node"
)

// exec starts a process with a body of fields.
func (s *sandbox) exec(body string) processResponse {
	s.t.Helper()
	var p processResponse
	s.ask("POST", "/process", body, &p)
	return p
}

func (s *sandbox) process(id string) processResponse {
	s.t.Helper()
	var p processResponse
	s.ask("GET", "/process/"+id, "", &p)
	return p
}

// ended waits for a process.
func (s *sandbox) ended(id string) processResponse {
	s.t.Helper()
	var p processResponse
	until(s.t, id+" ends", func() bool {
		s.ask("GET", "/process/"+id+"/wait?timeout=1", "", &p)
		return p.Status != "running"
	})
	return p
}

func TestExecute(t *testing.T) {
	s := newSandbox(t)
	if err := os.Mkdir(filepath.Join(s.dir, "sub"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name, body                   string
		status                       string
		code                         int
		stdout, stderr, logsContains string
	}{
		{"output", `"command":"echo 'test'"`, "completed", 0, "test\n", "", "test\n"},
		{"both streams", `"command":"echo a; echo b >&2; exit 3"`, "failed", 3, "a\n", "b\n", "b\n"},
		{"environment", `"command":"echo $X $HOME","env":{"X":"1 2","HOME":"/h"}`, "completed", 0, "1 2 /h\n", "", ""},
		{"the SDK's hook", `"command":"echo $PYTHONPATH","env":{"BL_API_URL":"","PYTHONPATH":"/app"}`, "completed", 0, node.InsideDir + "/python:/app\n", "", ""},
		{"directory", `"command":"pwd","workingDir":"sub"`, "completed", 0, s.dir + "/sub\n", "", ""},
		{"signal", `"command":"kill -9 $$"`, "failed", 137, "", "", ""},
		{"empty input", `"command":"cat"`, "completed", 0, "", "", ""},
		{"no such command", `"command":"no-such-command"`, "failed", 127, "", "", "not found"},
		{"large output", `"command":"head -c 300000 /dev/zero | tr '\\0' x"`, "completed", 0, strings.Repeat("x", 300000), "", ""},
		{"left in the background", `"command":"sleep 100 & echo done"`, "completed", 0, "done\n", "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := s.exec(`{"waitForCompletion":true,` + tt.body + `}`)
			if p.Status != tt.status || p.ExitCode != tt.code || p.Stdout != tt.stdout ||
				!strings.Contains(p.Stderr, tt.stderr) || !strings.Contains(p.Logs, tt.logsContains) {
				t.Errorf("got %+v", p)
			}
			if _, err := time.Parse(http.TimeFormat, *p.CompletedAt); err != nil {
				t.Error(err)
			}
			if got := s.process(p.Pid); got.Name != p.Name || !strings.HasPrefix(p.Name, "proc-") {
				t.Errorf("by pid: %+v", got)
			}
		})
	}
}

func TestExecuteRefuses(t *testing.T) {
	s := newSandbox(t, func(c *Config) { c.MaxWait = 50 * time.Millisecond })
	s.exec(`{"command":"sleep 100","name":"taken"}`)
	s.run([]step{
		{"POST", "/process", `{"command":"true","name":"taken"}`, 400, "already exists and is running"},
		{"POST", "/process", `{}`, 400, "empty"},
		{"POST", "/process", `{"command":"true","workingDir":"/none"}`, 422, "/none"},
		{"POST", "/process", `{"command":"true","env":{"A":"` + strings.Repeat("x", 200_000) + `"}}`, 422, "too long"},
		{"POST", "/process", `{"command":"true","timeout":-1}`, 400, "timeout"},
		{"POST", "/process", `{"command":"true","env":{"A=B":"x"}}`, 400, "A=B"},
		{"POST", "/process", `{"command":"true","waitForPorts":[0]}`, 400, "port"},
		{"POST", "/process", `{"command":"sleep 100","name":"slow","waitForCompletion":true}`, 422, "still running"},
		{"POST", "/process", `{"command":"sleep 0.2; echo $((6*7)) passed","waitForCompletion":true,"timeout":99999999999}`, 200, "42 passed"},
		{"GET", "/process/slow", "", 200, `"completedAt":""`},
		{"GET", "/process", "", 200, `"completedAt":null`},
		{"GET", "/process/nobody", "", 404, "nobody"},
		{"GET", "/process/nobody/logs", "", 404, "nobody"},
		{"GET", "/process/nobody/logs/stream", "", 404, "nobody"},
		{"GET", "/process/nobody/wait", "", 404, "nobody"},
		{"GET", "/process/slow/wait?timeout=x", "", 400, "timeout"},
		{"DELETE", "/process/nobody", "", 404, "nobody"},
		{"DELETE", "/process/nobody/kill", "", 404, "nobody"},
		{"POST", "/process/slow/stdin", "x", 409, "stdin: true"},
		{"DELETE", "/process/slow/stdin", "", 200, "closed"},
	})
}

func TestStopAndKill(t *testing.T) {
	s := newSandbox(t)
	for _, tt := range []struct{ name, path, command, status string }{
		{"stop", "", "sleep 100; true", "stopped"},
		{"kill", "/kill", "trap '' TERM; while true; do sleep 100; done", "killed"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// The child's number shows that the whole group ends.
			s.exec(fmt.Sprintf(`{"name":%q,"command":"sleep 100 & echo $! > %s.pid; %s"}`, tt.name, tt.name, tt.command))
			var child int
			until(t, "the child runs", func() bool {
				b, _ := os.ReadFile(filepath.Join(s.dir, tt.name+".pid")) // missing at first
				child, _ = strconv.Atoi(strings.TrimSpace(string(b)))
				return child > 0
			})
			s.run([]step{{"DELETE", "/process/" + tt.name + tt.path, "", 200, "successfully"}})
			if p := s.ended(tt.name); p.Status != tt.status { // the answer does not wait for ever
				t.Errorf("got %+v", p)
			}
			until(t, "the child is gone", func() bool { return !runs(child) })
			until(t, "nothing is left to end", func() bool {
				status, _ := s.do("DELETE", "/process/"+tt.name+tt.path, "")
				return status == http.StatusNotFound
			})
		})
	}
}

// runs tells whether pid exists and is no zombie.
func runs(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return err == nil && !strings.Contains(string(b), ") Z ")
}

// What a shell left in the background is still reached through its name.
func TestKillLeftovers(t *testing.T) {
	s := newSandbox(t)
	p := s.exec(`{"name":"server","command":"sleep 100 & echo $!","waitForCompletion":true}`)
	child, err := strconv.Atoi(strings.TrimSpace(p.Stdout))
	if err != nil || !runs(child) {
		t.Fatalf("%+v: %v", p, err)
	}
	s.run([]step{{"DELETE", "/process/server/kill", "", 200, ""}})
	until(t, "the child is gone", func() bool { return !runs(child) })
	if p := s.process("server"); p.Status != "completed" {
		t.Errorf("got %+v", p)
	}
}

func TestTimeout(t *testing.T) {
	s := newSandbox(t)
	s.run([]step{{"POST", "/process", `{"name":"t","command":"sleep 100","timeout":1,"waitForCompletion":true}`, 422, "timeout of 1s"}})
	if p := s.process("t"); p.Status != "killed" {
		t.Errorf("got %+v", p)
	}
	h := &Handler{cfg: Config{Dir: "/"}}
	zero := 0
	for _, tt := range []struct {
		r    processRequest
		want time.Duration
	}{
		{processRequest{}, 0},
		{processRequest{KeepAlive: true}, 10 * time.Minute},
		{processRequest{KeepAlive: true, Timeout: &zero}, 0},
	} {
		if spec, err := h.spec(tt.r); err != nil || spec.Timeout != tt.want {
			t.Errorf("%+v: %v, %v", tt.r, spec.Timeout, err)
		}
	}
}

func TestRestart(t *testing.T) {
	s := newSandbox(t)
	p := s.exec(`{"command":"echo x; exit 5","restartOnFailure":true,"maxRestarts":2,"waitForCompletion":true}`)
	if p.Status != "failed" || p.RestartCount != 2 || strings.Count(p.Stdout, "x") != 3 || !strings.Contains(p.Logs, "Attempting restart 2/2") {
		t.Errorf("got %+v", p)
	}
	p = s.exec(`{"name":"again","command":"[ -e seen ] && exit 0; touch seen; exit 1","restartOnFailure":true,"maxRestarts":-1,"waitForCompletion":true}`)
	if p.Status != "completed" || p.RestartCount != 1 {
		t.Errorf("got %+v", p)
	}
	first := s.exec(`{"name":"forever","command":"exit 1","restartOnFailure":true,"maxRestarts":-1}`)
	until(t, "it is started again", func() bool { return s.process("forever").RestartCount > 1 })
	s.run([]step{{"DELETE", "/process/" + first.Pid, "", 200, ""}}) // the pid it had first
	if p := s.ended("forever"); p.Status != "stopped" {
		t.Errorf("got %+v", p)
	}
}

func TestStdin(t *testing.T) {
	s := newSandbox(t)
	s.exec(`{"name":"cat","command":"cat","stdin":true}`)
	s.run([]step{
		{"POST", "/process/cat/stdin", "one\n", 200, "written"},
		{"POST", "/process/cat/stdin", "two", 200, "written"},
		{"DELETE", "/process/cat/stdin", "", 200, ""},
		{"DELETE", "/process/cat/stdin", "", 200, ""},
	})
	if p := s.ended("cat"); p.Stdout != "one\ntwo" || p.Status != "completed" {
		t.Errorf("got %+v", p)
	}
}

// When memory is short, a command ends before the server does.
func TestCommandsAreSacrificed(t *testing.T) {
	s := newSandbox(t)
	s.exec(`{"name":"p","command":"read x; cat /proc/self/oom_score_adj","stdin":true}`)
	s.run([]step{{"POST", "/process/p/stdin", "go\n", 200, ""}})
	if p := s.ended("p"); p.Stdout != "500\n" {
		t.Errorf("got %+v", p)
	}
}

func TestStreamingExecution(t *testing.T) {
	s := newSandbox(t, func(c *Config) { c.ExecKeepalive = 10 * time.Millisecond })
	answer := s.request("POST", "/process", `{"command":"printf 'h\\303'; sleep 0.1; printf '\\251\\n'; echo e >&2; exit 2"}`, "Accept", "text/event-stream")
	if kind := answer.Header.Get("Content-Type"); answer.StatusCode != 200 || kind != "application/x-ndjson" {
		t.Fatalf("%d %s", answer.StatusCode, kind)
	}
	got := map[string]string{}
	lines := bufio.NewScanner(answer.Body)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			t.Fatalf("%v in %q", err, lines.Text())
		}
		if got["result"] != "" {
			t.Errorf("after the result: %+v", e)
		}
		got[e.Type] += e.Data
		if e.Type == "keepalive" {
			got[e.Type] = "seen"
		}
	}
	var p processResponse
	if err := json.Unmarshal([]byte(got["result"]), &p); err != nil {
		t.Fatal(err)
	}
	if got["stdout"] != "hé\n" || got["stderr"] != "e\n" || got["keepalive"] == "" || p.ExitCode != 2 || p.Stdout != "hé\n" {
		t.Errorf("got %q", got)
	}
}

func TestLogStream(t *testing.T) {
	s := newSandbox(t, func(c *Config) { c.Keepalive = 10 * time.Millisecond })
	s.exec(`{"name":"p","command":"echo past; read x; echo $x; echo e >&2; printf end","stdin":true}`)
	until(t, "there is a past", func() bool { return s.process("p").Stdout != "" })
	answer := s.request("GET", "/process/p/logs/stream", "")
	lines := bufio.NewScanner(answer.Body)
	want := []string{"stdout:past", "[keepalive]"}
	for _, w := range want {
		if !lines.Scan() || lines.Text() != w {
			t.Fatalf("got %q, want %q", lines.Text(), w)
		}
	}
	s.run([]step{{"POST", "/process/p/stdin", "now\n", 200, ""}})
	got := map[string]bool{}
	for lines.Scan() {
		got[lines.Text()] = true
	}
	for _, w := range []string{"stdout:now", "stderr:e", "stdout:end"} {
		if !got[w] {
			t.Errorf("%q is not in %v", w, got)
		}
	}
	s.run([]step{{"GET", "/process/p/logs", "", 200, `"stderr":"e\n"`}})
}

// Closing the API leaves nothing running.
func TestCloseEndsProcesses(t *testing.T) {
	h, err := NewHandler(Config{Dir: t.TempDir(), Shell: "/bin/sh", Grace: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	var pids []int
	for _, command := range []string{"sleep 100", "trap '' TERM; while true; do sleep 0.01; done", "exit 1"} {
		spec, err := h.spec(processRequest{Command: command, RestartOnFailure: true, MaxRestarts: -1})
		if err != nil {
			t.Fatal(err)
		}
		p, err := h.processes.Start(spec)
		if err != nil {
			t.Fatal(err)
		}
		pids = append(pids, p.Info().Pid)
	}
	h.Close(t.Context())
	for _, pid := range pids {
		until(t, "the process is gone", func() bool { return !runs(pid) })
	}
	for _, p := range h.processes.List() {
		<-p.Ended()
	}
}

// The host learns how long processes with keepAlive use the sandbox.
func TestKept(t *testing.T) {
	s := newSandbox(t)
	var h node.Health
	s.ask("GET", "/health", "", &h)
	if h.Processes != 0 || !h.Until.IsZero() {
		t.Errorf("at the beginning: %+v", h)
	}
	begin := time.Now()
	s.run([]step{{"POST", "/process", `{"name":"p","command":"sleep 100","keepAlive":true}`, 200, `"status":"running"`}})
	s.ask("GET", "/health", "", &h)
	if h.Processes != 1 || h.Until.Before(begin) {
		t.Errorf("while it runs: %+v", h)
	}
	s.run([]step{{"DELETE", "/process/p/kill", "", 200, ""}})
	until(t, "the process ends", func() bool { s.ask("GET", "/health", "", &h); return h.Processes == 0 })
	ended := h.Until
	s.ask("GET", "/health", "", &h)
	if h.Until.Before(begin) || !h.Until.Equal(ended) {
		t.Errorf("it ended at %v, then at %v", ended, h.Until)
	}
}

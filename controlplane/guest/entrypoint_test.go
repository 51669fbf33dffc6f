package guest

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"agentdrive/controlplane/node"
)

// A leader whose host is lost leaves its request open, and reads no more.
func TestNextLeaderTakesOverTheOutput(t *testing.T) {
	for name, output := range map[string]string{"idle": "true", "blocked": "yes $(printf %01000d 0) | head -n 30000"} {
		t.Run(name, func(t *testing.T) {
			s := newSandbox(t)
			const await = "await() { until test -e $1; do sleep 0.01; done; }; "
			command := await + "echo first; await lost; " + output + "; touch written; until test -e end; do echo later; sleep 0.02; done"
			s.ask("POST", "/process", `{"name": "entrypoint", "command": "`+command+`"}`, new(struct{}))
			if line, err := bufio.NewReader(s.request("GET", "/entrypoint/output", "").Body).ReadString('\n'); line != "stdout:first\n" {
				t.Fatal(line, err)
			}
			s.file("lost", "")
			until(t, "the output is written", func() bool { _, err := os.Stat(s.dir + "/written"); return err == nil })

			next := s.request("GET", "/entrypoint/output", "")
			s.file("end", "")
			if text, err := io.ReadAll(next.Body); err != nil || len(text) == 0 || strings.Contains(string(text), "first") {
				t.Errorf("the next leader reads %.100q: %v", text, err)
			}
		})
	}
}

// A command that waits for its drives starts after the sandbox has, so only its status can tell a failure.
func TestStatusSaysWhyTheCommandDidNotStart(t *testing.T) {
	dir := t.TempDir()
	h, err := NewHandler(Config{Dir: dir, Work: node.Work{Command: []string{"true"}, Mounts: []string{"/proc"}}})
	if err == nil {
		err = errors.Join(os.Remove(dir), h.startWork(t.Context()))
	}
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close(t.Context())
	var status node.CommandStatus
	until(t, "the attempt has ended", func() bool {
		reply := httptest.NewRecorder()
		h.ServeHTTP(reply, httptest.NewRequest("GET", "/entrypoint", nil))
		return json.Unmarshal(reply.Body.Bytes(), &status) == nil && status.Absent
	})
	if why := status.WhyAbsent(); !strings.Contains(why, "working directory "+dir) {
		t.Error(why)
	}
}

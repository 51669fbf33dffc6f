package guest

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"agentdrive/internal/errs"
	"agentdrive/internal/testing/need"
)

const initEnv = "GUEST_TEST_SOCKET"

// TestMain is the server itself when it is started as the first process of a
// sandbox.
func TestMain(m *testing.M) {
	if socket := os.Getenv(initEnv); socket != "" {
		if err := Run(context.Background(), Config{Socket: socket, Shell: "/bin/sh"}); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// As the first process of its PID namespace the server buries orphans without
// taking anybody's exit code, and ends in order when it is asked to.
func TestFirstProcess(t *testing.T) {
	need.Admin(t)
	dir := t.TempDir()
	socket := filepath.Join(dir, "api.sock")
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), initEnv+"="+socket)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill() }) // an error: it has ended
	client := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}}
	defer client.CloseIdleConnections()
	post := func(body string) string {
		answer, err := client.Post("http://sandbox/process", "application/json", strings.NewReader(body))
		if err != nil {
			return err.Error()
		}
		defer answer.Body.Close()
		var b strings.Builder
		if _, err := fmt.Fprint(&b, answer.StatusCode); err != nil {
			t.Fatal(err)
		}
		buf := make([]byte, 4096)
		for n := 0; err == nil; b.Write(buf[:n]) {
			n, err = answer.Body.Read(buf)
		}
		return b.String()
	}
	until(t, "the server answers", func() bool { return strings.HasPrefix(post(`{"command":"true"}`), "200") })

	// Each leaves an orphan that ends at once; the exit code stays right.
	for i := range 50 {
		if text := post(`{"command":"(sh -c 'exit 1' &) ; exit 7","waitForCompletion":true}`); !strings.Contains(text, `"exitCode":7`) {
			t.Fatalf("start %d: %s", i, text)
		}
	}
	until(t, "no zombie is left", func() bool { return zombiesOf(t, cmd.Process.Pid) == 0 })

	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case err := <-ended:
		if err != nil {
			t.Errorf("it ended with %v", err)
		}
	case <-time.After(patience):
		t.Error("it does not end")
	}
}

// zombiesOf counts the dead children of a process.
func zombiesOf(t *testing.T, parent int) int {
	t.Helper()
	stats, err := filepath.Glob("/proc/[0-9]*/stat")
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, path := range stats {
		b, _ := os.ReadFile(path) // gone in the meantime
		if strings.Contains(string(b), fmt.Sprintf(") Z %d ", parent)) {
			n++
		}
	}
	return n
}

func TestRunRefuses(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for _, cfg := range []Config{{}, {Listen: taken.Addr().String()}, {Socket: "/proc/none/sock"}} {
		if err := Run(t.Context(), cfg); err == nil {
			t.Errorf("%+v: no error", cfg)
		}
	}
}

func TestInsideAddress(t *testing.T) {
	cfg := Config{Listen: "127.0.0.1:8080", Listener: new(net.UnixListener)}
	for chosen, want := range map[string]string{"": "127.0.0.1:8080", " 9090 ": "127.0.0.1:9090", "0": "", "65536": "error", "http": "error"} {
		got, err := cfg.insideAddress(chosen)
		if errs.Is(err, errs.Invalid) {
			got = "error"
		}
		if got != want {
			t.Errorf("%q: got %q, %v; want %q", chosen, got, err, want)
		}
	}
	cfg.Listener = nil
	if _, err := cfg.insideAddress("0"); !errs.Is(err, errs.Invalid) {
		t.Errorf("without another way to the API: %v", err)
	}
}

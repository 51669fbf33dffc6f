package root

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"agentdrive/cmd/internal/cli"
	"agentdrive/cmd/internal/plane"
	"agentdrive/controlplane/guest"
)

// lateReader stalls once, so that the command gets far ahead of its output.
type lateReader struct {
	once sync.Once
	data []byte
}

func (l *lateReader) Write(p []byte) (int, error) {
	l.once.Do(func() { time.Sleep(200 * time.Millisecond) })
	l.data = append(l.data, p...)
	return len(p), nil
}

// sandboxOf serves the API of the sandbox "s", and returns the data directory. before sees each request first.
func sandboxOf(t *testing.T, before func(*http.Request)) string {
	h, err := guest.NewHandler(guest.Config{Dir: t.TempDir(), Shell: "/bin/sh"})
	if err != nil {
		t.Fatal(err)
	}
	data := platformOf(t, func(w http.ResponseWriter, r *http.Request) {
		before(r)
		http.StripPrefix("/default/sandboxes/s", h).ServeHTTP(w, r)
	})
	t.Cleanup(func() { h.Close(t.Context()) })
	return data
}

func TestExecIsLossless(t *testing.T) {
	data := sandboxOf(t, func(*http.Request) {})
	exec := func(stdin io.Reader, args ...string) result {
		var stdout lateReader
		var stderr bytes.Buffer
		app := cli.App{Stdin: stdin, Stdout: &stdout, Stderr: &stderr}
		code := Run(t.Context(), &app, append([]string{"sandbox", "exec", "s", "--data", data}, args...))
		return result{code: code, out: string(stdout.data), err: stderr.String()}
	}
	endless := rand.NewChaCha8([32]byte{})
	input := make([]byte, 16<<20)
	endless.Read(input)

	if r := exec(bytes.NewReader(input), `cat; printf '\377' >&2; exit 3`); r.code != 3 || r.out != string(input) || r.err != "\xff" {
		t.Errorf("cat: exit %d, %d of %d bytes, stderr %q", r.code, len(r.out), len(input), r.err)
	}
	if r := exec(endless, "head -c 5"); r.code != 0 || len(r.out) != 5 {
		t.Errorf("unread input: %v", r)
	}
	if r := exec(bytes.NewReader(input), "--no-stdin", "cat"); r.code != 0 || r.out != "" {
		t.Errorf("--no-stdin: exit %d, %d bytes", r.code, len(r.out))
	}
	if r := exec(iotest.ErrReader(io.ErrNoProgress), "cat"); r.code == 0 {
		t.Error("a failed read of standard input was reported as success")
	}
	var p plane.Process
	exec(bytes.NewReader(input[:100_000]), "--json", "cat").decode(t, &p)
	if !bytes.Equal(p.StdoutBase64, input[:100_000]) {
		t.Errorf("--json: %d bytes", len(p.StdoutBase64))
	}
	if r := exec(nil, "yes & sleep 0.1"); r.code != 0 {
		t.Errorf("background writer: exit %d, %s", r.code, r.err)
	}
}

// sandboxCommand runs a subcommand on the sandbox "s".
func sandboxCommand(ctx context.Context, data string, app cli.App, command string, args ...string) result {
	var stdout, stderr bytes.Buffer
	app.Stderr = &stderr
	if app.Stdout == nil {
		app.Stdout = &stdout
	}
	code := Run(ctx, &app, append([]string{"sandbox", command, "s", "--data", data}, args...))
	return result{code: code, out: stdout.String(), err: stderr.String()}
}

func processesOf(t *testing.T, data string, flags ...string) []plane.ProcessInfo {
	t.Helper()
	var list struct{ Processes []plane.ProcessInfo }
	sandboxCommand(t.Context(), data, cli.App{}, "ps", append(flags, "--json")...).decode(t, &list)
	return list.Processes
}

// onWrite is a writer that passes each write to a function.
type onWrite func(text string) error

func (f onWrite) Write(p []byte) (int, error) { return len(p), f(string(p)) }

func TestEndingExecEndsTheCommand(t *testing.T) {
	const endless = "while :; do echo step; sleep 0.01; done"
	wantStopped := func(t *testing.T, data string, r result, code int) {
		t.Helper()
		if all := processesOf(t, data, "--all"); r.code != code || len(all) != 1 || all[0].Status != "stopped" {
			t.Errorf("%v; processes: %+v", r, all)
		}
	}
	t.Run("interrupt", func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		data := sandboxOf(t, func(*http.Request) {})
		app := cli.App{Stdout: onWrite(func(string) error { interrupt(); return nil })}
		wantStopped(t, data, sandboxCommand(ctx, data, app, "exec", endless), cli.ExitFailed)
	})
	t.Run("interrupt before the start", func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		data := sandboxOf(t, func(r *http.Request) {
			if r.Method == http.MethodPost {
				interrupt()
				time.Sleep(20 * time.Millisecond) // a request to stop would overtake this one
			}
		})
		wantStopped(t, data, sandboxCommand(ctx, data, cli.App{}, "exec", endless), cli.ExitFailed)
	})
	t.Run("closed output", func(t *testing.T) {
		data := sandboxOf(t, func(*http.Request) {})
		app := cli.App{Stdout: onWrite(func(string) error { return syscall.EPIPE })}
		wantStopped(t, data, sandboxCommand(t.Context(), data, app, "exec", "yes"), 141)
	})
}

func TestLostConnectionLeavesTheCommand(t *testing.T) {
	h, err := guest.NewHandler(guest.Config{Dir: t.TempDir(), Shell: "/bin/sh"})
	if err != nil {
		t.Fatal(err)
	}
	link, cut := context.WithCancel(t.Context())
	defer cut()
	data := platformOf(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			r = r.WithContext(link)
		}
		http.StripPrefix("/default/sandboxes/s", h).ServeHTTP(w, r)
	})
	t.Cleanup(func() { h.Close(t.Context()) })
	app := cli.App{Stdout: onWrite(func(string) error { cut(); return nil })}
	r := sandboxCommand(t.Context(), data, app, "exec", "echo started; sleep 1000")
	if running := processesOf(t, data); r.code != cli.ExitUnavailable || len(running) != 1 || !strings.Contains(r.err, running[0].Name) {
		t.Errorf("%v; processes: %+v", r, running)
	}
}

func TestDetachedCommand(t *testing.T) {
	data := sandboxOf(t, func(*http.Request) {})
	do := func(command string, args ...string) result {
		return sandboxCommand(t.Context(), data, cli.App{}, command, args...)
	}
	name := strings.TrimSpace(do("exec", "--detach", "--keep-alive", "echo 100%; sleep 1000").out)
	if r := do("ps"); !strings.Contains(r.out, name) || !strings.Contains(r.out, "running, keeps awake  echo 100%; sleep 1000") {
		t.Fatalf("ps: %v", r)
	}
	for deadline := time.Now().Add(time.Minute); do("logs", name).out != "100%\n"; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("logs: %v", do("logs", name))
		}
	}
	if r := do("kill", name); r.code != 0 || len(processesOf(t, data)) != 0 {
		t.Errorf("kill: %v", r)
	}
	if r := do("kill", name); r.code != cli.ExitNotFound {
		t.Errorf("second kill: %v", r)
	}
}

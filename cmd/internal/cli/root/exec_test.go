package root

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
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

func TestExecIsLossless(t *testing.T) {
	h, err := guest.NewHandler(guest.Config{Dir: t.TempDir(), Shell: "/bin/sh"})
	if err != nil {
		t.Fatal(err)
	}
	data := platformOf(t, http.StripPrefix("/default/sandboxes/s", h).ServeHTTP)
	t.Cleanup(func() { h.Close(t.Context()) })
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

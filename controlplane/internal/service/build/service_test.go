package build

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"agentdrive/controlplane/api"
	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/upload"
	"agentdrive/controlplane/internal/workload"
	"agentdrive/controlplane/kernel"
	"agentdrive/controlplane/node"
)

// sleeper is a builder whose source code is the time that the build takes.
type sleeper struct{ node.Builder }

func (sleeper) Build(ctx context.Context, b node.Build) error {
	text, _ := os.ReadFile(b.Source)
	d, err := time.ParseDuration(string(text))
	select {
	case <-time.After(d):
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestScheduling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, records := Config{Builder: sleeper{}, Dir: t.TempDir(), Concurrency: 2, Timeout: time.Minute}, kernel.NewMemory()
		var s *Service
		stop := func() {}
		restart := func() {
			stop()
			synctest.Wait()
			ctx, cancel := context.WithCancel(t.Context())
			s, stop = New(cfg, records, &upload.Server{}), cancel
			go s.Run(ctx, slog.New(slog.DiscardHandler))
			time.Sleep(time.Second)
		}
		// The first letter of a name is its workspace.
		target := func(name string) deploy.Target { return deploy.Target{Workspace: name[:1], Kind: "job", Name: name} }
		begin := func(name string) (put func(source string) int) {
			req := &api.Request{Header: http.Header{}}
			if name == "bl" {
				req.HTTP = &http.Request{Header: http.Header{"User-Agent": {"blaxel/cli/golang/0.1.108"}}}
			}
			if _, err := s.Begin(t.Context(), req, target(name)); err != nil {
				t.Fatal(err)
			}
			return func(source string) int {
				w := httptest.NewRecorder()
				s.uploads.Wrap(nil).ServeHTTP(w, httptest.NewRequest("PUT", req.Header.Get(upload.Header), strings.NewReader(source)))
				synctest.Wait()
				return w.Code
			}
		}
		after := func(d time.Duration, want map[string]string) {
			t.Helper()
			time.Sleep(d)
			for name, text := range want {
				if got := fmt.Sprint(s.Status(t.Context(), target(name))); !strings.Contains(got, text) {
					t.Errorf("%s: got %s, want %s", name, got, text)
				}
			}
		}
		restart()
		names := []string{"a1", "a2", "a3", "b1", "c1"}
		for i, source := range []string{"10s", "40s", "10s", "10s", "10s"} {
			begin(names[i])(source)
		}
		// Workspace a has had both slots, and the others get the first that is free.
		after(12*time.Second, map[string]string{"a1": "BUILT", "b1": "BUILDING"})
		after(22*time.Second, map[string]string{"a3": "BUILDING", "b1": "BUILT", "c1": "BUILT"})
		after(10*time.Second, map[string]string{"a2": "BUILT", "a3": "BUILT"})

		begin("a1")("1h")
		replaced := begin("a1")
		begin("a1")("0s")
		if code := replaced("1h"); code != http.StatusConflict {
			t.Errorf("upload for a replaced build: %d", code)
		}
		after(3*time.Second, map[string]string{"a1": "BUILDING"})
		after(2*time.Second, map[string]string{"a1": "BUILT"})

		names = append(names, "bl")
		begin("bl")("0s")
		after(8*time.Second, map[string]string{"bl": "BUILDING"}) // its second poll, a second late
		after(2*time.Second, map[string]string{"bl": "BUILT"})

		begin("a1")("1h")
		begin("b1")
		after(upload.TTL+time.Second, map[string]string{"a1": "time limit", "b1": "expired"})

		begin("a1")("30s")
		begin("b1")
		for range maxAttempts {
			after(0, map[string]string{"a1": "BUILDING"})
			restart()
		}
		after(0, map[string]string{"a1": "restarted 3 times", "b1": "during the upload", "c1": "BUILT"})

		begin("a1")("1h")
		for _, name := range names {
			if err := s.Forget(t.Context(), target(name)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		if left, err := os.ReadDir(cfg.Dir); err != nil || len(left) > 0 {
			t.Errorf("left behind: %v, %v", left, err)
		}
	})
}

func TestLogKeepsItsEnd(t *testing.T) {
	name := filepath.Join(t.TempDir(), "log")
	log, err := createLog(name)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Fprint(log, strings.Repeat("x", maxLogBytes+1<<20), "\r\nthe cause")
	log.finish(severityError, "failed")
	lines, err := workload.ReadLogs(name)
	if err != nil || len(lines)*maxLineBytes > maxLogBytes {
		t.Fatal(len(lines), err)
	}
	for query, want := range map[string]string{
		"limit=1&offset=1": "the cause", "severity=ERROR": "failed", "search=CAUSE&start=2000-01-02T15:04:05": "the cause",
	} {
		values, _ := url.ParseQuery(query)
		filter, err := parseLogFilter(values)
		if got := filter.page(lines).Logs; err != nil || len(got) != 1 || got[0].Message != want {
			t.Errorf("%s: %d lines, %v", query, len(got), err)
		}
	}
}

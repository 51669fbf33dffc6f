package platform

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"agentdrive/controlplane/internal/deploy"
	"agentdrive/controlplane/internal/service/build"
	"agentdrive/controlplane/node"
)

// endlessBuilder prints one line.
type endlessBuilder struct{ node.Builder }

func (endlessBuilder) Build(ctx context.Context, b node.Build) error {
	fmt.Fprintln(b.Log, "hello")
	<-ctx.Done()
	return ctx.Err()
}

// replicaHost is a host as one replica sees it, with that replica's own directory.
type replicaHost struct {
	*servingHost
	dir string
}

func (h replicaHost) BuildConfig() build.Config {
	return build.Config{Builder: endlessBuilder{}, Dir: h.dir, Concurrency: 1, Timeout: time.Hour}
}

func TestLogsSurviveAChangeOfLeader(t *testing.T) {
	s := newFullSite(t)
	for _, url := range []string{"/agents", "/jobs"} {
		s.do("POST", url, `{"metadata": {"name": "a"}, "spec": {"runtime": {"image": "blaxel/base-image"}}}`)
		s.get(url + "/a")
	}
	s.do("POST", "/jobs/a/executions", `{"tasks": [{}]}`)
	built := deploy.Target{Workspace: "w", Kind: "sandbox", Name: "a"}
	_, err := s.p.builds.BeginWith(t.Context(), built, []byte("source"))
	s.must(err)
	await := func(part string, read func() string) {
		t.Helper()
		for start := time.Now(); !strings.Contains(read(), part); time.Sleep(5 * time.Millisecond) {
			if time.Since(start) > 30*time.Second {
				t.Fatalf("want %s in %s", part, read())
			}
		}
	}
	logs := func(awaited string) (all string) {
		for _, kind := range []string{"agents", "jobs", "sandboxes"} {
			read := func() string {
				return s.try("GET", "/observability/logs?workloadIds=a&search=hello&resourceType="+kind, "").Body.String()
			}
			await(awaited, read)
			all += read()
		}
		return all
	}
	want := logs("hello")
	for range 2 {
		s.resign()
		s.lead(s.p.Config)
		first := logs("")
		await("leader changed", func() string { return fmt.Sprint(s.p.builds.Status(t.Context(), built)) })
		if later := logs(""); first != want || later != want {
			t.Fatalf("got %s, then %s, want %s", first, later, want)
		}
	}
}

func TestLogsStayLocalByDefault(t *testing.T) {
	s := newModelSite(t)
	s.p.mirrorLogs(t.Context())()
	if stored, err := s.p.Records.List(t.Context(), "log", "", 0); len(stored) > 0 || err != nil {
		t.Errorf("stored %d records: %v", len(stored), err)
	}
}

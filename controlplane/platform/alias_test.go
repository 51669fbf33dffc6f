package platform

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"agentdrive/controlplane/kernel"
)

type listCounter struct {
	kernel.Records
	lists atomic.Int64
}

func (c *listCounter) List(ctx context.Context, prefix, after string, limit int) ([]kernel.Record, error) {
	c.lists.Add(1)
	return c.Records.List(ctx, prefix, after, limit)
}

func TestUnknownPathsListNoRecords(t *testing.T) {
	s := newModelSite(t)
	records := &listCounter{Records: s.config.Records}
	s.config.Records = records
	s.addReplica()
	s.want("404 ROUTE_NOT_FOUND", "GET", "/w/first", "")
	records.lists.Store(0)
	for i := range 20 {
		s.want("404 ROUTE_NOT_FOUND", "GET", fmt.Sprint("/w/unknown", i), "")
	}
	if n := records.lists.Load(); n > 0 {
		t.Errorf("listed records %d times", n)
	}
}

func TestAliasesFollowWritesAtOnce(t *testing.T) {
	s := newFullSite(t)
	const body = `{"metadata":{"name":"a"},"spec":{"runtime":{"image":"blaxel/base-image"},"triggers":[{"type":"http","configuration":{"path":%q}}]}}`
	want := func(workspace, path, want string) {
		t.Helper()
		if got, err := s.p.served[0].Alias(t.Context(), workspace, path); got != want || err != nil {
			t.Errorf("%s/%s leads to %q, want %q: %v", workspace, path, got, want, err)
		}
	}
	want("w", "old", "")
	s.do("POST", "/agents", fmt.Sprintf(body, "old"))
	want("w", "old", "a")
	want("other", "old", "")
	s.do("PUT", "/agents/a", fmt.Sprintf(body, "new"))
	want("w", "old", "")
	want("w", "new/x", "a")
	s.do("DELETE", "/agents/a", "")
	want("w", "new", "")
}

// slowLists leaves time for other writers after each listing.
type slowLists struct{ kernel.Records }

func (s slowLists) List(ctx context.Context, prefix, after string, limit int) ([]kernel.Record, error) {
	defer time.Sleep(5 * time.Millisecond)
	return s.Records.List(ctx, prefix, after, limit)
}

func TestOneDeploymentGetsAContestedPath(t *testing.T) {
	s := newModelSite(t)
	s.config.Records = slowLists{s.config.Records}
	s.addReplica()
	const body = `{"metadata":{"name":%q},"spec":{"runtime":{"image":"blaxel/base-image"},"triggers":[{"type":"http","configuration":{"path":%q}}]}}`
	var accepted atomic.Int64
	var requests sync.WaitGroup
	s.want("200", "POST", "/agents", body, "old", "/")
	s.want("200", "POST", "/functions", body, "old", "/")
	for _, r := range [][3]string{{"POST", "/agents", "new"}, {"POST", "/functions", "new"}, {"PUT", "/agents/old", "old"}, {"PUT", "/functions/old", "old"}} {
		requests.Go(func() {
			if got := s.send(r[0], r[1], fmt.Sprintf(body, r[2], "hook")); strings.HasPrefix(got, "200") {
				accepted.Add(1)
			} else if !strings.Contains(got, "overlaps") {
				t.Error(got)
			}
		})
	}
	requests.Wait()
	if n := accepted.Load(); n != 1 {
		t.Errorf("%d deployments got the path", n)
	}
}

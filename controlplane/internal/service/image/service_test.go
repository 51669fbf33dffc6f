package image_test

import (
	"context"
	"encoding/json"
	"net/http"
	"testing"
	"time"

	"agentdrive/controlplane/api/apitest"
	"agentdrive/controlplane/internal/service/image"
	"agentdrive/controlplane/node"
)

type have []node.Image

func (h have) Images(context.Context) ([]node.Image, error) { return h, nil }

func TestImages(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2026, 1, n, 0, 0, 0, 0, time.UTC) }
	c := apitest.New(t, apitest.Admin, &image.Service{Source: have{
		{Reference: "tools:v2", Digest: "b", Size: 20, Created: day(2)},
		{Reference: "host:5000/a/b", Digest: "c", Size: 5, Created: day(1)},
		{Reference: "tools:v1", Digest: "a", Size: 10, Created: day(1)},
		{Reference: "tools:stable", Digest: "a", Size: 10, Created: day(3)},
	}})
	list := c.Do(http.MethodGet, "/v0/images", nil)
	var got []image.Image
	if err := json.Unmarshal(list.Body, &got); err != nil || len(got) != 2 {
		t.Fatalf("%v %s", err, list.Body)
	}
	if m := got[0].Metadata; m.Name != "host:5000/a/b" || m.ResourceType != "sandbox" || m.Workspace != "w" || got[0].Spec.Tags[0].Name != "latest" {
		t.Errorf("%+v", got[0])
	}
	tools := got[1]
	if tools.Spec.Size != 30 || len(tools.Spec.Tags) != 3 || tools.Metadata.CreatedAt != "2026-01-01T00:00:00Z" ||
		tools.Metadata.UpdatedAt != "2026-01-03T00:00:00Z" {
		t.Errorf("%+v", tools)
	}
	for path, status := range map[string]int{"sandbox/tools": 200, "sandbox/host:5000%2Fa%2Fb": 200, "sandbox/other": 404, "agent/tools": 404} {
		if a := c.Do(http.MethodGet, "/v0/images/"+path, nil); a.Status != status {
			t.Errorf("%s: %d %s", path, a.Status, a.Body)
		}
	}
}

// An installation without images is an empty list, not null: clients iterate over it.
func TestNone(t *testing.T) {
	c := apitest.New(t, apitest.Admin, &image.Service{Source: have{}})
	if a := c.Do(http.MethodGet, "/v0/images", nil); a.Status != 200 || a.Body[0] != '[' {
		t.Errorf("%d %s", a.Status, a.Body)
	}
}

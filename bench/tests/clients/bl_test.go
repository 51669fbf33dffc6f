package clients

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// bl sends requests as the command line `bl` and the Go client do: the key as
// Authorization, and nothing but that to a sandbox.
type bl struct {
	t   testing.TB
	env map[string]string // what `agentdrive env` says
}

// ask sends a request, which must succeed, and decodes the answer into out.
func (b bl) ask(method, url, body string, out any) {
	b.t.Helper()
	req, err := http.NewRequestWithContext(context.Background(), method, url, bytes.NewBufferString(body))
	if err != nil {
		b.t.Fatal(err)
	}
	req.Header.Set("Accept", "application/json")
	req.Header.Set("Authorization", "Bearer "+b.env["BL_API_KEY"])
	if strings.HasPrefix(url, b.env["BL_API_URL"]) {
		req.Header.Set("X-Blaxel-Workspace", b.env["BL_WORKSPACE"])
		req.Header.Set("Blaxel-Version", "2026-04-28")
	}
	if body != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		b.t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK || !strings.HasPrefix(res.Header.Get("Content-Type"), "application/json") {
		b.t.Fatalf("%s %s: %s %v %s", method, url, res.Status, err, text)
	}
	if out != nil {
		if err := json.Unmarshal(text, out); err != nil {
			b.t.Fatalf("%s %s: %v in %s", method, url, err, text)
		}
	}
}

// resource is what all kinds have.
type resource struct {
	Metadata struct{ Name, URL string }
}

// names lists a kind as `bl get KIND` does.
func (b bl) names(kind string) []string {
	b.t.Helper()
	var list struct{ Data []resource }
	b.ask("GET", b.env["BL_API_URL"]+"/"+kind+"?limit=200", "", &list)
	var out []string
	for _, r := range list.Data {
		out = append(out, r.Metadata.Name)
	}
	return out
}

func (b bl) listed(kind, name string, want bool) {
	b.t.Helper()
	if got := b.names(kind); slices.Contains(got, name) != want {
		b.t.Errorf("%s: %v; %s listed: want %v", kind, got, name, want)
	}
}

func commandLine(t *testing.T, c *cluster.Cluster) {
	b := bl{t: t, env: read[map[string]string](t, c, "env")}
	api := b.env["BL_API_URL"]
	b.ask("POST", api+"/drives", `{"metadata":{"name":"bl-work"},"spec":{"region":"local"}}`, nil)
	b.listed("drives", "bl-work", true)
	var images []resource // an array under every version of the protocol
	b.ask("GET", api+"/images?limit=200", "", &images)
	if !slices.ContainsFunc(images, func(r resource) bool { return r.Metadata.Name == "blaxel/base-image" }) {
		t.Errorf("images: %+v", images)
	}
	b.ask("POST", api+"/sandboxes", `{"metadata":{"name":"bl-one"},"spec":{"region":"local","runtime":{"memory":512}}}`, nil)
	b.listed("sandboxes", "bl-one", true)

	var one resource
	b.ask("GET", api+"/sandboxes/bl-one", "", &one)
	mounts := one.Metadata.URL + "/drives/mount"
	count := func(want int) {
		t.Helper()
		var list struct {
			Mounts []struct{ DriveName, MountPath string }
		}
		b.ask("GET", mounts, "", &list)
		if len(list.Mounts) != want {
			t.Errorf("mounts: %+v, want %d", list.Mounts, want)
		}
	}
	b.ask("POST", mounts, `{"driveName":"bl-work","mountPath":"/mnt/data/x","drivePath":"/"}`, nil)
	count(1)
	b.ask("DELETE", mounts+"/mnt%2Fdata%2Fx", "", nil)
	count(0)
	b.ask("DELETE", api+"/sandboxes/bl-one", "", nil)
	b.ask("DELETE", api+"/drives/bl-work", "", nil)
	b.listed("drives", "bl-work", false)
}

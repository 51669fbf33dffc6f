package e2e

import (
	"bytes"
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"agentdrive/bench/cluster"
)

// scripts/record-release writes the fixtures.
func TestReleasedDataOpens(t *testing.T) {
	fit(t, "xz", "getfattr", "curl")
	testdata, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	fixtures, err := filepath.Glob(testdata + "/release-*.tar.xz")
	if err != nil || len(fixtures) == 0 {
		t.Fatalf("no fixtures: %v", err)
	}
	for _, fixture := range fixtures {
		t.Run(filepath.Base(fixture), func(t *testing.T) {
			c := cluster.New(t, cluster.Options{Bin: binary, Platform: []string{}})
			must(t, c.Root, "tar", "-xf", fixture)
			for range 2 { // the second start reads what the first one upgraded
				c.Up()
				c.WaitFor("healthy")
				dir := c.Mount("demo", "all")
				write(t, c.Root+"/now.txt", must(t, dir, testdata+"/describe-tree", dir))
				must(t, c.Root, "diff", "tree.txt", "now.txt")
				verifyReleasedRecords(t, c)
				write(t, c.Mount("by-api", "new")+"/file", strings.Repeat("new data", 10_000))
				c.Eventually("new directory format", func() bool { return read(t, c.Data+"/metaserver-1/FORMAT") != "2\n" })
				c.Do("down")
			}
		})
	}
}

// verifyReleasedRecords checks the tokens, the quota and the API's records.
func verifyReleasedRecords(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	if got := read(t, c.Mount("demo", "token", "--token-file", "valid.token")+"/inline"); got != "inline\n" {
		t.Errorf("read %q with a released token", got)
	}
	if r := c.Run("mount", "demo", "m/revoked", "--token-file", "revoked.token"); !strings.Contains(r.Stderr, "was revoked") {
		t.Errorf("mount with a revoked token: %v", r)
	}
	if got := c.Do("drive", "list", "--json"); !strings.Contains(got, "1073741824") {
		t.Errorf("the quota is gone: %s", got)
	}
	var want, got struct{ Metadata, Spec json.RawMessage }
	if err := json.Unmarshal([]byte(read(t, c.Root+"/api-drive.json")), &want); err != nil {
		t.Fatal(err)
	}
	reply := must(t, c.Root, "curl", "-fsS", "-H", "Authorization: Bearer "+read(t, c.Root+"/api.key"), "http://127.0.0.1:7400/v0/drives/by-api")
	if err := json.Unmarshal([]byte(reply), &got); err != nil || !bytes.Equal(got.Metadata, want.Metadata) || !bytes.Equal(got.Spec, want.Spec) {
		t.Errorf("API record %s, want %s (%v)", reply, want, err)
	}
}
